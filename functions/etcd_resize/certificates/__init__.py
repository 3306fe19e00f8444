"""Manage a cluster's certificate authority (``authority``), and create keys and certificates (``pki``)."""
