"""Define the immutable values that all other modules use. This package does no I/O.

- ``membership``: the members of a cluster, and their health.
- ``specs``: what an instance reports, and what it needs to become a member.
- ``plan``: the steps of a plan.
- ``records``: the stored state.
"""
