"""One row of the table of faults."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from playground.faults.mailbox import Mailbox
from playground.faults.world import Breakable


@dataclass(frozen=True)
class Fault:
    """One fault: how it is caused, and what must hold afterwards. `checks.py` has what must hold after every fault.

    ``size``: how many members there are before. ``next_size``: the size of the next resize, when nothing is broken any
    more. It must succeed. ``outage``: etcd refuses writes for a while, so writes may fail, but none may be lost.
    ``skip``: why the fault cannot run here; empty if it can. ``ends_deleted``: the fault deletes the stack.
    ``pauses``: the function is dead or paused for a while, so a learner may be unstarted for as long.
    ``alone``: the fault needs a new stack. ``tls``: "off" for a cluster without TLS.
    ``etcd``: the version of a new stack, if it is not that of the run. No other fault uses this stack.
    """

    name: str
    group: str
    cause: str
    after: str
    size: int
    next_size: int
    run: Callable[[Breakable, Mailbox], None]
    outage: bool = False
    ends_deleted: bool = False
    pauses: bool = False
    alone: bool = False
    tls: str = "on"
    etcd: str = ""
    skip: Callable[[], str] = lambda: ""
