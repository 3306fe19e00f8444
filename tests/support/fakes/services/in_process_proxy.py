"""Run the proxy function in the test's process. Its events and responses are JSON values, as on Lambda."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from etcd_resize.etcd.client import EtcdClient
from etcd_resize.etcd.proxy_client import Invoke, ProxyClient
from etcd_resize.handlers.etcd_proxy import EtcdProxy
from etcd_resize.instance.agent import AgentClient
from etcd_resize.model.formats.serialization import to_dict
from etcd_resize.model.plan import Clock


def create_invoker(get_proxy: Callable[[], EtcdProxy]) -> Invoke:
    """Return a function that sends events to the proxy function.

    ``get_proxy`` returns the execution environment for each event, which may be the same one or a new one.
    """

    def invoke(event: Mapping[str, Any], _: float) -> Mapping[str, Any]:
        return get_proxy().handle_request(to_dict(event))

    return invoke


def create_proxy_client(store: Any = None, clock: Clock = time) -> ProxyClient:
    """Return a proxy client for real etcd and real instances. Each call gets a new execution environment."""

    def accept_all_urls(_: Iterable[str]) -> None:
        """Accept all URLs, because the instances do not download anything."""

    def invoke(event: Mapping[str, Any], seconds: float) -> Mapping[str, Any]:
        proxy = EtcdProxy(EtcdClient, AgentClient(), store, clock, accept_all_urls)
        try:
            return create_invoker(lambda: proxy)(event, seconds)
        finally:
            if proxy._etcd:
                proxy._etcd.close()

    return ProxyClient(invoke, clock)
