"""Judge the health of a cluster and its members from what was observed. This package does no I/O."""
