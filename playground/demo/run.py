"""Runs the demo: deploys one step after the other while clients write, and collects the result."""

from __future__ import annotations

import platform
import time
import uuid
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import pairwise
from typing import Any

from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.membership import ClusterView, Member
from playground.client.account import Deployment
from playground.client.local import Playground
from playground.demo import report
from playground.demo.steps import Step, resize, steps
from playground.demo.timeline import instances, labels_of, roles, spans
from playground.demo.view import Frame, Writes, event_lines
from playground.load.client_bundle import ClientBundle, none
from playground.load.connections import Connections, NoAnswerError
from playground.load.observer import NOTHING, Observer, endpoints, in_order, is_whole, running_urls
from playground.load.writer import Keys, Mark, PlainClient, Timing, Writer, held_by, read_back

STACK = "etcd"
SETTLE_SECONDS = 10.0
"""How long the cluster may take after a deployment until all its members are healthy."""
LOOK_SECONDS = 0.25
"""Pause between two looks at the cluster. A learner becomes a voter within a second."""
PLAIN_TIMING = Timing(pause=0.02, patience=10.0)
"""The pause of the plain client, and the time for its last write. etcd gives up after seven seconds."""
PERIOD_SECONDS = 0.25
"""The picture shows the slowest write of each period of this length."""


class Demo:
    """One run through all steps. Any thread may call ``frame``. Only one thread may call ``run``."""

    def __init__(
        self,
        playground: Playground,
        sizes: Sequence[int],
        *,
        kind: str = "resize",
        timing: Timing = Timing(),  # noqa: B008 - a frozen value
        settle: float = SETTLE_SECONDS,
        leader_leaves: bool = False,
        client_bundle: ClientBundle | None = None,
        etcds: Sequence[str] = (),
    ) -> None:
        """Prepare a run through ``sizes``. See ``steps.steps`` for ``kind`` and ``etcds``.

        ``leader_leaves``: before the cluster shrinks, make a member the leader that will be removed. ``client_bundle``:
        the certificates of the writers. Without it, the stack has no TLS.
        """
        self.names: tuple[str, ...] = ()
        """The client URLs with DNS names. After the first step, the writers use only these."""
        self._playground, self._kind, self._steps = playground, kind, steps(kind, sizes, etcds)
        self._settle, self._leader_leaves, self._tls = settle, leader_leaves, client_bundle is not None
        self._started, self._begin = time.time(), time.monotonic()
        self._title, self._step, self._step_begin = "starting the playground", 0, self._begin
        self._rows: list[dict[str, Any]] = []
        self._problems: list[str] = []
        self._mark = Mark()
        self._bundle = client_bundle or none
        self._observer = Observer(self._running_urls, self._bundle, period=LOOK_SECONDS)
        self._connections, self._plain_connections = Connections(self._bundle), Connections(self._bundle)
        keys, plain_keys = Keys(run := uuid.uuid4().hex[:8]), Keys(f"{run}-plain")
        self._writer = Writer(self._connections, self._endpoints, keys, timing=timing)
        self._plain = PlainClient(self._plain_connections, self._endpoints, plain_keys, timing=PLAIN_TIMING)

    def run(self) -> dict[str, Any]:
        """Build, make all steps, read all keys back, and delete the stack. Returns the result, see ``report``."""
        self._connections.name_server = self._plain_connections.name_server = self._playground.name_server
        with ExitStack() as ending:
            for end in (
                self._connections.close,
                self._observer.stop,
                self._writer.stop,
                self._stop_plain_client,
            ):
                ending.callback(end)
            self._title = "building with sam build"
            self._playground.build()
            for begin in (self._observer.start, self._writer.start, self._plain.start):
                begin()
            self._deploy_all()
            self._writer.stop()
            self._stop_plain_client()
            self._title = "reading every acknowledged key back"
            lost = self._read_back()
            size = next((row["to"] for row in reversed(self._rows) if row["ok"]), 0)
            self._perform(resize(size, 0), partial(self._playground.delete, STACK))
        return self._result(lost)

    def frame(self) -> Frame:
        """The state of the demo now, for the view."""
        now, ledger = time.monotonic(), self._writer.ledger
        records = [record for record in self._playground.journal.records() if record["at"] >= self._started]
        return Frame(
            step=self._step,
            steps=len(self._steps),
            title=self._title,
            elapsed=now - self._begin,
            step_elapsed=now - self._step_begin,
            cluster=self._observer.latest,
            instances=instances(records),
            writes=Writes(len(ledger.numbers), len(ledger.failures), ledger.retried, ledger.slowest_ms),
            events=event_lines(records, self._started),
            finished=tuple(map(report.step_line, self._rows)),
        )

    def _running_urls(self) -> list[str]:
        records = self._playground.journal.records()
        return running_urls((record for record in records if record["at"] >= self._started), tls=self._tls)

    def _endpoints(self) -> tuple[str, ...]:
        return self.names or self._observer.endpoints()

    def _stop_plain_client(self) -> None:
        """Stop the plain client, and close its connections, because its last write may still wait for an answer."""
        self._plain.stop()
        self._plain_connections.close()

    def _deploy_all(self) -> None:
        parameters = {
            **self._playground.parameters(),
            "Tls": "on" if self._tls else "off",
            "CloudWatchMetrics": "all",
        }
        for step in self._steps[:-1]:
            if self._leader_leaves and step.after < step.before:
                # A smaller cluster loses the last member first.
                self._move_leader(lambda view: in_order(view)[-1])
            if victim := step.kills:
                self._title = f"the machine of {victim} dies"
                self._move_leader(partial(ClusterView.named, name=victim))  # the worst case
                self._playground.kill_member(victim)
            deploy = partial(self._playground.deploy, STACK, {**parameters, **step.parameters})
            if not self._perform(step, deploy):
                return
            self.names = self.names or self._playground.names(STACK)
            parameters = {}  # sam keeps the previous values, so later steps pass only their changes

    def _move_leader(self, choose: Callable[[ClusterView], Member | None]) -> None:
        etcd = EtcdClient(endpoints(self._observer.look()), self._bundle())
        try:
            view = etcd.view()
            successor = choose(view)
            if successor and view.leader and view.leader.id != successor.id:
                etcd.move_leader(view.leader, successor)
                # The next step counts how often the leader moves, so the observer has to know this one.
                self._observer.wait(lambda seen: getattr(seen.leader, "id", 0) == successor.id, self._settle)
        except (Refused, Retryable) as error:
            self._problems.append(f"The leadership could not be handed over: {error}")
        finally:
            etcd.close()

    def _perform(self, step: Step, deploy: Callable[[], Deployment]) -> bool:
        """Make the next step, and record its result. Returns whether the deployment succeeded."""
        self._step = self._step + 1 if step.after else len(self._steps)
        self._title, self._step_begin = step.title, time.monotonic()
        begin, deployment = time.time(), deploy()
        cluster = self._observer.latest
        if deployment.ok:
            is_settled = partial(is_whole, size=step.after)
            cluster = self._observer.wait(is_settled, self._settle) if step.after else NOTHING
        since, self._mark = self._mark, self._writer.ledger.mark()
        figures = self._writer.ledger.figures(since, self._mark)
        row = report.step_row(step, deployment, cluster, figures)
        row |= {"at": round(begin - self._started, 3), "leader_moves": self._leader_moves(begin)}
        self._rows.append(row)
        self._problems += report.step_problems(step, deployment, cluster, figures)
        if step.after:
            self._check_stores(step, cluster)
        return deployment.ok

    def _leader_moves(self, since: float) -> int:
        """How often the leader changed after the time ``since``, in seconds since the epoch."""
        leaders = [(time, view.leader.id) for time, view, _ in self._observer.history if view.leader]
        return sum(before != after and time >= since for (_, before), (time, after) in pairwise(leaders))

    def _check_stores(self, step: Step, cluster: ClusterView) -> None:
        """Check that every member's own store has all keys that were acknowledged before."""
        acked = self._writer.ledger.mark().acked
        try:
            counts = held_by(self._connections, endpoints(cluster), self._writer.keys)
        except NoAnswerError as error:
            self._problems.append(f"After '{step.title}' the keys could not be counted: {error}")
            return
        self._problems += [
            f"After '{step.title}' the member at {url} held {count} keys of {acked} acknowledged."
            for url, count in counts.items()
            if count < acked
        ]

    def _read_back(self) -> list[str] | None:
        """The acknowledged keys that are lost, or None if no endpoint answers."""
        try:
            return [
                writer.keys.key(number).decode()
                for writer in (self._writer, self._plain)
                for number in read_back(
                    self._connections, self._observer.endpoints(), writer.keys, writer.ledger.numbers
                )
            ]
        except NoAnswerError as error:
            self._problems.append(f"The acknowledged keys could not be read back: {error}")
            return None

    def _result(self, lost: list[str] | None) -> dict[str, Any]:
        ledger, history = self._writer.ledger, self._observer.history
        labels = labels_of(view for _, view, _ in history)
        events = report.events(self._playground.journal.records(), self._started, labels)
        sightings = [(round(time - self._started, 3), roles(view, labels)) for time, view, _ in history]
        times = [row["at"] + row["seconds"] for row in self._rows]
        times += [event["at"] for event in events] + [time for time, _ in sightings]
        writes = report.figures_row(ledger.figures())
        plain = self._plain.ledger.figures()
        self._problems += report.write_problems(writes, ledger.failures, lost)
        if missing := len(self._steps) - len(self._rows):
            self._problems.append(f"{missing} of {len(self._steps)} steps were not made.")
        for machine in self._playground.machines():
            protection = ", and protected" if machine.protected else ""
            name = machine.name or machine.instance
            self._problems.append(f"The machine {name} is still there ({machine.state}{protection}).")
        return {
            "ok": not self._problems,
            "problems": self._problems,
            "demo": self._kind,
            "started": round(self._started, 3),
            "etcd": next((row["etcd"] for row in reversed(self._rows) if row["etcd"]), ""),
            "python": platform.python_version(),
            "steps": self._rows,
            "writes": {**writes, "lost": None if lost is None else len(lost), "errors": dict(ledger.errors)},
            "plain_client": {"acked": plain.acked, "failed": plain.failed},
            "events": events,
            "members": spans(sightings, events, round(max(times, default=0.0), 3)),
            "latency": [
                [round(moment, 3), round(milliseconds, 3)]
                for moment, milliseconds in ledger.slowest(self._begin, PERIOD_SECONDS)
            ],
        }
