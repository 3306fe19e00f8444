"""The values that all other modules use. They are frozen, and have no I/O.

``membership``: members and their state. ``specs``: what an instance says, and needs to become a member. ``plan``: the
steps of a plan. ``records``: the stored state.
"""
