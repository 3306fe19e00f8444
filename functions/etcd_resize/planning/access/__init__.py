"""Decide who may connect to etcd: client certificates, etcd's users, and the constraints of a user's CA."""
