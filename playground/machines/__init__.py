"""Run the machines that boot etcd, with their images, UserData and network.

This package does not depend on stacks.
"""
