"""Simulate AWS's services, the proxy function and etcd."""
