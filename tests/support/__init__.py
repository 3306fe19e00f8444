"""Provide the helpers that several tests share, such as real etcd processes and fakes of AWS."""
