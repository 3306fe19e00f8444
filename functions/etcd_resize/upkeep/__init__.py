"""What looks after a cluster between two deployments: health reports, healing, snapshots, renewal of certificates."""
