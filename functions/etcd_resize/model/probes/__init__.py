"""Describe what the proxy function reads from a member: its status, its metrics, its links, its ports and its keys."""
