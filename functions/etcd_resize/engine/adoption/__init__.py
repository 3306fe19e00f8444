"""Examine an existing cluster, import its certificate authority, and keep the ownership afterwards."""
