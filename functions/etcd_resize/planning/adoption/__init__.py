"""Decide whether a stack can join an existing cluster, and how it takes that cluster over."""
