"""Extend ministack's EC2 with running machines, their networks, and the protection of instances.

The records stay in ministack, so DescribeInstances and similar calls keep working. `api.py` installs the handlers.
"""
