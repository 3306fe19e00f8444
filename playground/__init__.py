"""Emulate a small AWS on one computer, where stacks can be deployed and machines boot etcd.

The playground is a development tool, and is not part of the releases.
"""
