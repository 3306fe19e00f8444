"""Decide what a deleted stack saves first, and whether it can leave a cluster that it has joined."""
