"""Define the values that the command and the functions exchange when a stack takes over an existing cluster."""

from __future__ import annotations

PEER_NAME_CHECK = "PeerNameCheck"
"""The launch setting that says whether a member with TLS checks the common name of its peers: ``on`` or ``off``."""
SHARED_CA_WARNING = (
    "the stack keeps a copy of your certificate authority's key in its bucket, and any certificate of this CA can"
    " connect to etcd, even one that was issued for another service: see docs/migrating.md#a-shared-ca"
)
