"""Runs the function inside the VPC in this process. Its events and answers are JSON, as on Lambda."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from etcd_resize.etcd.client import EtcdClient
from etcd_resize.inside import Inside
from etcd_resize.instance.agent import Agent
from etcd_resize.model.plan import Clock
from etcd_resize.model.serialization import to_dict
from etcd_resize.services import Invoke, Members


def invoked(inside: Callable[[], Inside]) -> Invoke:
    """Sends events to the function. ``inside`` gives its execution environment: always the same, or a new one."""

    def invoke(event: Mapping[str, Any], _: float) -> Mapping[str, Any]:
        return inside().answer(to_dict(event))

    return invoke


def members(store: Any = None, clock: Clock = time) -> Members:
    """Real etcd and real instances. Each call of the function gets a new execution environment."""

    def reach(_: Iterable[str]) -> None:
        """Accept all URLs, because the instances do not download anything."""

    def invoke(event: Mapping[str, Any], seconds: float) -> Mapping[str, Any]:
        inside = Inside(EtcdClient, Agent(), store, clock, reach)
        try:
            return invoked(lambda: inside)(event, seconds)
        finally:
            if inside._etcd:
                inside._etcd.close()

    return Members(invoke, clock)
