"""What clients need: certificates, and users of etcd."""
