"""Remove the buckets and the KMS keys that deleted stacks have left, for ``etcd-resize purge``."""
