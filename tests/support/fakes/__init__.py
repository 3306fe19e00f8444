"""Simulate AWS, etcd and whole stacks in memory, for unit tests."""
