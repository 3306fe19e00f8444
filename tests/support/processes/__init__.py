"""Run real etcd and its real clients as local processes."""
