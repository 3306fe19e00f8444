"""Handle ``Custom::EtcdSettings``, which validates and stores the stack's settings. ``handler`` is the entry point.

All settings are validated together, before any resource that costs money is created. Two more things are read once
and stored with the settings: ``BaseUserData``, if it is an object in a bucket, and the replacement markers of the
members.
"""
