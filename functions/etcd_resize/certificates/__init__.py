"""The certificate authority of a cluster (``authority``), and the signing itself (``pki``)."""
