"""Define the record that describes one fault scenario."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from playground.faults.mailbox import ResponseMailbox
from playground.faults.names import NameExemption
from playground.faults.world import FaultWorld


@dataclass(frozen=True)
class Fault:
    """One fault scenario: how it is caused, and what must hold afterwards.

    `invariants.py` and `names.py` check what must hold after every fault.

    - ``cause`` describes the fault, and ``after`` describes the expected outcome.
    - ``size`` is the number of members before the fault. If it is 0, the fault itself creates the
      stack, and starts the world's ``write_stream``.
    - ``next_size`` is the size of the follow-up resize, which must succeed once nothing is broken.
    - ``outage`` means that etcd rejects writes for a while. Writes may then fail, but none may be lost.
    - ``ends_deleted`` means that the fault deletes the stack.
    - ``pauses`` means that the function is dead or paused for a while. A learner may stay
      unstarted for that long.
    - ``alone`` means that the fault cannot reuse the stack of an earlier fault.
    - ``tls`` is "off" for a cluster without TLS.
    - ``etcd`` is the etcd version of a new stack, if it differs from that of the run. No other fault
      reuses such a stack.
    - ``name_exemption`` lists the checks of the DNS names that may fail until the follow-up resize.
    - ``skip`` returns why the fault cannot run on this host, or an empty string if it can.
    """

    name: str
    group: str
    cause: str
    after: str
    size: int
    next_size: int
    run: Callable[[FaultWorld, ResponseMailbox], None]
    outage: bool = False
    ends_deleted: bool = False
    pauses: bool = False
    alone: bool = False
    tls: str = "on"
    etcd: str = ""
    name_exemption: NameExemption | None = None
    skip: Callable[[], str] = lambda: ""
