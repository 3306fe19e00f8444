"""Run the demo: deploy one step after another while clients write, and collect the result."""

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
from playground.client.account import DeploymentResult
from playground.client.local import Playground
from playground.demo import report
from playground.demo.progress import Frame, WriteSummary, format_events
from playground.demo.steps import Step, build_resize_step, plan_demo_steps
from playground.demo.timeline import (
    build_member_role_bars,
    get_healthy_member_roles_by_label,
    label_members_by_address,
    label_running_instances_by_address,
    list_membership_changes,
)
from playground.load.client_bundle import ClientBundleLoader, load_no_bundle
from playground.load.connections import Connections, NoResponseError
from playground.load.observer import (
    EMPTY_VIEW,
    Observer,
    find_running_client_urls,
    has_healthy_voters,
    select_write_endpoints,
    sort_members_by_name,
)
from playground.load.writer import (
    KeySequence,
    LedgerPosition,
    NonRetryingWriter,
    Writer,
    WriterTiming,
    count_keys_per_member,
    find_lost_writes,
)

STACK_NAME = "etcd"
SETTLE_TIMEOUT_SECONDS = 10.0
"""How long to wait after a deployment for all members to become healthy."""
POLL_INTERVAL_SECONDS = 0.25
"""The pause between two polls of the cluster. It is short because a learner is promoted within a second."""
NON_RETRYING_TIMING = WriterTiming(pause=0.02, total_timeout=10.0)
"""The pause of the non-retrying writer, and how long to wait for its last write. etcd gives up after seven seconds."""
LATENCY_INTERVAL_SECONDS = 0.25
"""The timeline shows the slowest write in each interval of this length."""


class Demo:
    """One run of a demo through all its steps.

    Any thread may call ``capture_display_state``, but only one may call ``run``.
    """

    def __init__(
        self,
        playground: Playground,
        sizes: Sequence[int],
        *,
        kind: str = "resize",
        timing: WriterTiming = WriterTiming(),  # noqa: B008 - a frozen value
        settle_timeout: float = SETTLE_TIMEOUT_SECONDS,
        leader_leaves: bool = False,
        client_bundle: ClientBundleLoader | None = None,
        etcd_versions: Sequence[str] = (),
    ) -> None:
        """Prepare a run through the cluster ``sizes``. See ``plan_demo_steps`` for ``kind`` and ``etcd_versions``.

        With ``leader_leaves``, the leadership is moved to a departing member before the cluster shrinks.
        ``client_bundle`` loads the certificates of the writers. Without it, the stack is created without TLS.
        """
        self.dns_endpoints: tuple[str, ...] = ()
        """The client URLs that use DNS names. After the first step, the writers use only these."""
        self._playground, self._kind, self._steps = (
            playground,
            kind,
            plan_demo_steps(kind, sizes, etcd_versions),
        )
        self._settle_timeout, self._leader_leaves, self._tls = (
            settle_timeout,
            leader_leaves,
            client_bundle is not None,
        )
        self._started, self._begin = time.time(), time.monotonic()
        self._title, self._step, self._step_begin = "starting the playground", 0, self._begin
        self._step_results: list[dict[str, Any]] = []
        self._problems: list[str] = []
        self._ledger_position = LedgerPosition()
        self._bundle = client_bundle or load_no_bundle
        self._observer = Observer(
            self._find_running_client_urls, self._bundle, poll_interval=POLL_INTERVAL_SECONDS
        )
        self._connections, self._non_retrying_connections = (
            Connections(self._bundle),
            Connections(self._bundle),
        )
        keys, plain_keys = KeySequence(run := uuid.uuid4().hex[:8]), KeySequence(f"{run}-plain")
        self._writer = Writer(self._connections, self._get_write_endpoints, keys, timing=timing)
        self._non_retrying_writer = NonRetryingWriter(
            self._non_retrying_connections, self._get_write_endpoints, plain_keys, timing=NON_RETRYING_TIMING
        )

    def run(self) -> dict[str, Any]:
        """Run the whole demo while two clients write, and return its result as a JSON object.

        The demo builds the template, deploys each step, reads all acknowledged keys back, and deletes the stack.
        The module ``report`` describes the result.
        """
        self._connections.name_server = self._non_retrying_connections.name_server = (
            self._playground.name_server
        )
        with ExitStack() as cleanup:
            for stop in (
                self._connections.close,
                self._observer.stop,
                self._writer.stop,
                self._stop_non_retrying_writer,
            ):
                cleanup.callback(stop)
            self._title = "building with sam build"
            self._playground.build()
            for start in (self._observer.start, self._writer.start, self._non_retrying_writer.start):
                start()
            self._deploy_steps()
            self._writer.stop()
            self._stop_non_retrying_writer()
            self._title = "reading every acknowledged key back"
            lost = self._find_lost_keys()
            size = next((row["to"] for row in reversed(self._step_results) if row["ok"]), 0)
            self._deploy_and_verify_step(
                build_resize_step(size, 0), partial(self._playground.delete_stack, STACK_NAME)
            )
        return self._run_final_checks_and_build_result(lost)

    def capture_display_state(self) -> Frame:
        """Return the current state of the demo for display."""
        now, ledger = time.monotonic(), self._writer.ledger
        records = [
            record for record in self._playground.journal.read_records() if record["at"] >= self._started
        ]
        return Frame(
            step=self._step,
            steps=len(self._steps),
            title=self._title,
            elapsed=now - self._begin,
            step_elapsed=now - self._step_begin,
            cluster=self._observer.latest,
            instances=label_running_instances_by_address(records),
            writes=WriteSummary(
                len(ledger.acked_numbers), len(ledger.failures), ledger.retried, ledger.slowest_ms
            ),
            events=format_events(records, self._started),
            failures=format_events(
                (record for record in records if record.get("status") == "FAILED"), self._started
            ),
            finished=tuple(map(report.format_step_result, self._step_results)),
        )

    def _find_running_client_urls(self) -> list[str]:
        records = self._playground.journal.read_records()
        return find_running_client_urls(
            (record for record in records if record["at"] >= self._started), tls=self._tls
        )

    def _get_write_endpoints(self) -> tuple[str, ...]:
        return self.dns_endpoints or self._observer.get_write_endpoints()

    def _stop_non_retrying_writer(self) -> None:
        """Stop the writer that does not retry, and close its connections to abort a write that may still be waiting."""
        self._non_retrying_writer.stop()
        self._non_retrying_connections.close()

    def _deploy_steps(self) -> None:
        """Deploy every step of the demo except the final deletion, and stop at the first deployment that fails.

        Before a deployment, move the leadership or kill a member's machine if the step requires it.
        """
        parameters = {
            **self._playground.get_required_parameters(),
            "Tls": "on" if self._tls else "off",
            "CloudWatchMetrics": "all",
            "StabilizationSeconds": "0",  # The demo's clients do not cache addresses, so it skips the wait for that.
        }
        for step in self._steps[:-1]:
            if self._leader_leaves and step.after < step.before:
                # A shrinking cluster removes its last member first.
                self._move_leader(lambda view: sort_members_by_name(view)[-1])
            if victim := step.member_to_kill:
                self._title = f"the machine of {victim} dies"
                # Killing the leader is the worst case.
                self._move_leader(partial(ClusterView.find_member_by_name, name=victim))
                self._playground.kill_member(victim)
            deploy = partial(self._playground.deploy, STACK_NAME, {**parameters, **step.parameters})
            if not self._deploy_and_verify_step(step, deploy):
                return
            self.dns_endpoints = self.dns_endpoints or self._playground.get_dns_endpoints(STACK_NAME)
            # sam keeps the previous values, so later steps pass only their changes.
            parameters = {}

    def _move_leader(self, choose: Callable[[ClusterView], Member | None]) -> None:
        """Transfer the leadership to the member that ``choose`` selects, and record a problem if that fails."""
        etcd = EtcdClient(select_write_endpoints(self._observer.poll_cluster()), self._bundle())
        try:
            view = etcd.observe_cluster()
            successor = choose(view)
            if successor and view.leader and view.leader.id != successor.id:
                etcd.move_leader(view.leader, successor)
                # The next step counts leader changes, so the observer must see this change first.
                self._observer.poll_cluster_until(
                    lambda observed: getattr(observed.leader, "id", 0) == successor.id, self._settle_timeout
                )
        except (Refused, Retryable) as error:
            self._problems.append(f"The leadership could not be transferred: {error}")
        finally:
            etcd.close()

    def _deploy_and_verify_step(self, step: Step, deploy: Callable[[], DeploymentResult]) -> bool:
        """Run one deployment of the demo, verify the cluster, and return whether the deployment succeeded.

        ``deploy`` performs the deployment. If it succeeds, wait for the members to become healthy. Record the
        step's measurements and problems in either case.
        """
        self._step = self._step + 1 if step.after else len(self._steps)
        self._title, self._step_begin = step.title, time.monotonic()
        begin, deployment = time.time(), deploy()
        cluster = self._observer.latest
        if deployment.ok:
            is_settled = partial(has_healthy_voters, size=step.after)
            cluster = (
                self._observer.poll_cluster_until(is_settled, self._settle_timeout)
                if step.after
                else EMPTY_VIEW
            )
        since, self._ledger_position = self._ledger_position, self._writer.ledger.get_write_counts()
        statistics = self._writer.ledger.compute_statistics(since, self._ledger_position)
        row = report.build_step_result(step, deployment, cluster, statistics)
        row |= {"at": round(begin - self._started, 3), "leader_moves": self._count_leader_changes(begin)}
        self._step_results.append(row)
        self._problems += report.find_first_step_problem(step, deployment, cluster, statistics)
        if step.after:
            self._check_key_counts(step, cluster)
        return deployment.ok

    def _count_leader_changes(self, since: float) -> int:
        """Count the leader changes after the time ``since``, which is in seconds since the epoch."""
        leaders = [(time, view.leader.id) for time, view, _ in self._observer.history if view.leader]
        return sum(before != after and time >= since for (_, before), (time, after) in pairwise(leaders))

    def _check_key_counts(self, step: Step, cluster: ClusterView) -> None:
        """Verify that every healthy voter stores at least as many keys as there were acknowledged writes.

        Record a problem for each voter that has too few keys, or one problem if a voter does not respond.
        """
        acked = self._writer.ledger.get_write_counts().acked
        try:
            counts = count_keys_per_member(
                self._connections, select_write_endpoints(cluster), self._writer.keys
            )
        except NoResponseError as error:
            self._problems.append(f"After '{step.title}' the keys could not be counted: {error}")
            return
        self._problems += [
            f"After '{step.title}' the member at {url} held {count} keys of {acked} acknowledged."
            for url, count in counts.items()
            if count < acked
        ]

    def _find_lost_keys(self) -> list[str] | None:
        """Return the acknowledged keys that the cluster has lost.

        If no endpoint responds, record a problem and return None.
        """
        try:
            return [
                writer.keys.build_key(number).decode()
                for writer in (self._writer, self._non_retrying_writer)
                for number in find_lost_writes(
                    self._connections,
                    self._observer.get_write_endpoints(),
                    writer.keys,
                    writer.ledger.acked_numbers,
                )
            ]
        except NoResponseError as error:
            self._problems.append(f"The acknowledged keys could not be read back: {error}")
            return None

    def _run_final_checks_and_build_result(self, lost: list[str] | None) -> dict[str, Any]:
        """Check for failed writes, skipped steps and leftover machines, and return the demo's result."""
        ledger, history = self._writer.ledger, self._observer.history
        labels = label_members_by_address(view for _, view, _ in history)
        events = report.extract_timeline_events(
            self._playground.journal.read_records(), self._started, labels
        )
        views = [(round(time - self._started, 3), view) for time, view, _ in history]
        role_history = [(time, get_healthy_member_roles_by_label(view, labels)) for time, view in views]
        times = [row["at"] + row["seconds"] for row in self._step_results]
        times += [event["at"] for event in events] + [time for time, _ in role_history]
        writes = report.serialize_statistics(ledger.compute_statistics())
        plain = self._non_retrying_writer.ledger.compute_statistics()
        self._problems += report.find_write_problems(writes, ledger.failures, lost)
        if missing := len(self._steps) - len(self._step_results):
            self._problems.append(f"{missing} of {len(self._steps)} steps were not run.")
        for machine in self._playground.list_machines():
            protection = ", and protected" if machine.protected else ""
            name = machine.name or machine.instance
            self._problems.append(f"The machine {name} is still there ({machine.state}{protection}).")
        return {
            "ok": not self._problems,
            "problems": self._problems,
            "demo": self._kind,
            "started": round(self._started, 3),
            "etcd": next((row["etcd"] for row in reversed(self._step_results) if row["etcd"]), ""),
            "python": platform.python_version(),
            "steps": self._step_results,
            "writes": {**writes, "lost": None if lost is None else len(lost), "errors": dict(ledger.errors)},
            "plain_client": {"acked": plain.acked, "failed": plain.failed},
            "events": events,
            "changes": list_membership_changes(views, labels),
            "members": build_member_role_bars(role_history, events, round(max(times, default=0.0), 3)),
            "latency": [
                [round(moment, 3), round(milliseconds, 3)]
                for moment, milliseconds in ledger.find_slowest_write_per_interval(
                    self._begin, LATENCY_INTERVAL_SECONDS
                )
            ],
        }
