"""Renew the leader lock with Patroni's own client as Patroni does, but continuously.

This program needs the Python in .tools/clients. Its argument is Patroni's configuration file, which it reloads on
SIGHUP.
"""

import logging
import signal
import sys
import time
from itertools import count
from pathlib import Path
from typing import Any

import yaml
from patroni.dcs import get_dcs  # type: ignore[import-not-found]

TIMING_SETTINGS = {"ttl": 30, "loop_wait": 1, "retry_timeout": 10}
"""Patroni's timing in seconds. ``loop_wait`` is also the interval at which it renews its lease."""


def load_configuration() -> Any:
    config = yaml.safe_load(Path(sys.argv[1]).read_text(encoding="utf-8"))
    return config | TIMING_SETTINGS | {"scope": "batman", "name": "robin", "namespace": "/app/"}


logging.basicConfig(level=logging.INFO)
dcs = get_dcs(load_configuration())
signal.signal(signal.SIGHUP, lambda *_: dcs.reload_config(load_configuration()))
if dcs.get_cluster().is_unlocked():
    dcs.attempt_to_acquire_leader()
for position in count(1):
    if not dcs.update_leader(dcs.get_cluster(), position):
        sys.exit("the leader's lock is lost, so PostgreSQL would restart")
    print("written", flush=True)  # noqa: T201
    time.sleep(0.05)
