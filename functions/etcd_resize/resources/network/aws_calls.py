"""Retry the AWS calls of the network's resources, and look up what several of them need to know."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

from etcd_resize.aws import call_with_retries
from etcd_resize.aws.bucket.state import StateStore
from etcd_resize.errors import Missing, Refused
from etcd_resize.model.records import State

RETRY_TIMEOUT_SECONDS = 60.0
"""How long a refused AWS call is retried. New permissions take a few seconds, and another stack may be changing the
same endpoint."""
PAUSE_SECONDS = 1.0
"""The pause after each step and between retries, because EC2 may show a change only after a delay."""


def read_states() -> list[State]:
    """Return the stored state of each stack that uses the bucket. Raise Refused if the possible voters are unknown."""
    store = StateStore(os.environ["BUCKET"])
    if prefixes := store.list_stack_prefixes():
        return [store.read_state(prefix)[0] for prefix in prefixes]
    raise Missing("state.json")


def retry_while_refused(call: Callable[[], Any]) -> Any:
    """Retry an AWS call until it succeeds, and return its result.

    Only Refused is retried. It is raised if the call still fails after ``RETRY_TIMEOUT_SECONDS``.
    """
    return call_with_retries(call, (Refused,), RETRY_TIMEOUT_SECONDS, PAUSE_SECONDS)
