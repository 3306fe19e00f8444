"""Manage the credentials of etcd's clients: certificates and etcd users."""
