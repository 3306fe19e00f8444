"""Provide the etcd client, and knowledge of etcd's releases, options and snapshot format."""
