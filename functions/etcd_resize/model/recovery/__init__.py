"""Describe snapshots, and the requests and previews of repairs and restores."""
