"""Define the credentials with which a client authenticates to etcd: a certificate, or a user with a password."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Credentials:
    """A client's certificate and private key, and the certificate of the members' CA, all in PEM.

    The ``repr`` omits the private key.
    """

    authority: str
    """The certificate of the cluster's CA."""
    certificate: str
    key: str = field(repr=False)


@dataclass(frozen=True)
class User:
    """The name and password of an etcd user. The ``repr`` omits the password."""

    name: str
    password: str = field(repr=False)
