"""Inspect Patroni's keys in the running cluster. This runs in the proxy function, so that no value leaves the VPC."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import Protocol

from etcd_resize.errors import Refused, Retryable
from etcd_resize.model.probes.key_values import decode_key, encode_key
from etcd_resize.planning.recovery import patroni
from etcd_resize.planning.recovery.leases import format_printable
from etcd_resize.planning.recovery.prefix_restore import compute_range_end, find_patroni_prefixes

MAX_DELETIONS = 10
"""The number of pause records that one health check deletes, so that slow writes cannot make it time out."""

logger = logging.getLogger(__name__)


class KeyValueStore(Protocol):
    """The keys of the running cluster. The methods raise Refused or Retryable."""

    def list_keys(self, start: bytes, end: bytes) -> list[bytes]:
        """Return the keys from ``start`` up to, but not including, ``end``."""

    def read_value(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None if it does not exist."""

    def delete_key(self, key: bytes) -> None:
        """Delete a key if it exists."""


def find_paused_clusters(store: KeyValueStore, *, delete_resumed: bool) -> tuple[str, ...] | None:
    """Return the prefixes of the Patroni clusters that are still paused by a recovery, or None if that is unknown.

    With ``delete_resumed``, the records of the other clusters are deleted, so that a later pause for maintenance is
    not attributed to the recovery.
    """
    paused = list[str]()
    resumed = list[bytes]()
    start = patroni.PAUSE_RECORD_PREFIX
    try:
        for record in store.list_keys(start, compute_range_end(start)):
            config_key = record.removeprefix(start)
            if patroni.has_pause_flag(store.read_value(config_key) or b""):
                paused.append(format_printable(config_key.removesuffix(b"config")))
            else:
                resumed.append(record)
    except (Refused, Retryable) as error:
        logger.warning("cannot read which Patroni clusters are paused: %s", error)
        return None

    try:
        for record in resumed[:MAX_DELETIONS] if delete_resumed else ():
            store.delete_key(record)
    except (Refused, Retryable) as error:
        logger.warning("cannot delete the record of a resumed Patroni cluster: %s", error)

    return tuple(paused)


def find_live_prefixes(store: KeyValueStore, keys: Iterable[str]) -> list[str]:
    """Return the prefixes of the Patroni clusters whose marker keys are among ``keys``. Both are in base64."""
    return sorted(map(encode_key, find_patroni_prefixes(set(map(decode_key, keys)), store.read_value)))
