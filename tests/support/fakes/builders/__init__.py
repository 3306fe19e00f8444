"""Build the inputs of tests: events, views, reports, snapshots and certificate authorities."""
