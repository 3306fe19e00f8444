"""Describe certificates, and the requests that manage them."""
