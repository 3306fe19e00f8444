"""Define the immutable values that all other modules use. This package does no I/O.

To follow a resize, start with these modules. Each of the others describes the values of one feature.

- ``membership``: the members of a cluster, and their health.
- ``specs``: what an instance needs to become a member.
- ``instance_status``: what the agent of an instance reports.
- ``plan``: the steps of a plan.
- ``records``: the stored state and settings.
- ``serialization``: the conversion of these values to and from JSON.
"""
