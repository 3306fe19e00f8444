"""Decide which members an update replaces, and when the stack replaces members automatically."""
