"""Describe what the proxy function reads from a member: its metrics, its links, its ports and its keys."""
