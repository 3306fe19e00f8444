"""Describe the Patroni clusters that keep their state in etcd."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class PatroniCluster:
    """The keys that define one Patroni cluster, or one group of a Citus cluster."""

    prefix: str
    """The prefix of its keys, such as ``/service/orders/``, which consists of Patroni's namespace and scope."""
    system_id: str
    """The value of the key ``initialize``, which is PostgreSQL's system identifier."""
    config: str
    """The value of the key ``config``, which is the dynamic configuration in JSON."""


@dataclass(frozen=True)
class PatroniHandling:
    """What a recovery knows about the running Patroni clusters, and whether it may pause them."""

    pause: bool = False
    """Whether to pause the Patroni clusters. The user must then be told to resume them, as ``status`` does."""
    live_clusters: tuple[PatroniCluster, ...] | None = None
    """The Patroni clusters in the data that the recovery replaces, or None if that data could not be read. This is
    empty if the recovery starts from the live data itself, or if a new stack replaces no data."""
