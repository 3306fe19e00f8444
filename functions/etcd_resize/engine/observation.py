"""Observe the cluster and its new instances during a resize."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import Problem, Refused, Retryable, Unreached
from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.instance.firewalls import find_firewall
from etcd_resize.model.aws.console import find_failure_line, shows_denied_download
from etcd_resize.model.aws.denials import build_denial
from etcd_resize.model.health.history import HealthHistory
from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.instance_status import READY, UNREACHABLE, InstanceStatus
from etcd_resize.model.membership import ClusterView, Member, format_hex_id
from etcd_resize.model.plan import CHECK_STATUS_REMEDY, DIAGNOSIS_LOG_PREFIX
from etcd_resize.planning import resize, silence
from etcd_resize.planning.boot_errors import list_blocking_errors
from etcd_resize.planning.health.causes import explain_learner, find_causes
from etcd_resize.planning.health.evidence import collect_evidence
from etcd_resize.planning.health.links import build_peer_links, map_metrics_to_hosts
from etcd_resize.planning.health.trends import update_history
from etcd_resize.planning.recovery.survivors import check_is_current_cluster
from etcd_resize.planning.resize import ObservedState

STATUS_POLL_INTERVAL_SECONDS = 0.2
"""How often the status of new instances is polled."""
MAX_PENDING_JOINS = 2
"""How many new members have a join command at a time: the member that is joining, and the next one."""
DIAGNOSIS_INTERVAL_SECONDS = 15.0
"""How long a member is a learner before the cluster is examined for a cause, and how often that is repeated. An
examination takes a few seconds, and most learners are promoted earlier."""
CAUSE_RETENTION_SECONDS = 300.0
"""How long a cause is remembered. Some evidence comes and goes, such as a disk that is full during each transfer."""
DENIED_DOWNLOAD_TEXT = (
    "a new instance is denied a download (its UserData needs s3:GetObject for ProviderRole, also in the policy of the"
    " VPC's S3 endpoint)"
)

logger = logging.getLogger(__name__)


class LearnerDiagnosis:
    """Examines a learner that takes long to catch up, with the same evidence as the health report."""

    def __init__(self, stack: ManagedStack, gateway: ProxyGateway) -> None:
        self._stack = stack
        self._gateway = gateway
        self._clock = stack.services.clock
        self._history = HealthHistory()
        self._examined_at: dict[int, float] = {}
        """When each learner was last examined, or else first seen, by member ID."""
        self._found: dict[int, tuple[Problem, float]] = {}
        """The last cause that was found for each learner, and the time of that, by member ID."""

    def find_causes(self, view: ClusterView | None) -> dict[int, Problem]:
        """Examine the learners that are due, and return the known causes by member ID.

        The causes only inform, so a failed examination is logged and otherwise ignored.
        """
        if view is None:
            return {}

        now = self._clock.monotonic()
        for learner in view.learners:
            if now - self._examined_at.setdefault(learner.id, now) < DIAGNOSIS_INTERVAL_SECONDS:
                continue
            try:
                if cause := self._examine_learner(learner, view.leader):
                    self._found[learner.id] = cause, now
            except (Refused, Retryable) as error:
                logger.warning("cannot examine %s: %s", learner.label, error)
            self._examined_at[learner.id] = self._clock.monotonic()

        return {
            member_id: cause
            for member_id, (cause, found_at) in self._found.items()
            if now - found_at < CAUSE_RETENTION_SECONDS
        }

    def _examine_learner(self, learner: Member, leader: Member | None) -> Problem | None:
        """Return what holds up a learner of this stack, and log it. Return None if the evidence shows nothing."""
        state = self._stack.state
        hosts = learner.hosts | leader.hosts if leader else learner.hosts
        identities = [managed.identity for managed in state.members if managed.identity.address in hosts]
        examination, statuses = self._gateway.examine_with_statuses(state.cluster_id, "", "", identities)

        self._history = update_history(
            self._history,
            self._clock.time(),
            state.cluster_id,
            build_peer_links(examination),
            examination.metrics,
        )

        metrics = map_metrics_to_hosts(examination)
        members = [
            collect_evidence(identity, examination.view, statuses, metrics, self._history)
            for identity in identities
        ]

        for member in members:
            if not member.is_learner:
                continue
            if cause := explain_learner(member, members):
                logger.info("%s%s has not caught up: %s", DIAGNOSIS_LOG_PREFIX, member.name, cause)
                return cause
        return None


class ResizeObserver:
    """Reads what the planner needs to know, and polls each new instance no more often than is useful."""

    def __init__(
        self,
        stack: ManagedStack,
        gateway: ProxyGateway,
        desired_members: Sequence[DesiredMember],
        statuses: dict[Identity, InstanceStatus],
    ) -> None:
        """Create the observer. It keeps ``statuses``, which the executor reads and changes too, up to date."""
        self._stack = stack
        self._services = stack.services
        self._gateway = gateway
        self._desired_members = desired_members
        self._statuses = statuses
        self._statuses_polled_at = float("-inf")
        self._voter_statuses: dict[Identity, InstanceStatus] = {}
        self._pending_members: list[Identity] = []
        """The desired members that were not in the cluster at the last observation, or were unhealthy learners."""
        self._unhealthy_since: dict[int, float] = {}
        """When each unhealthy voter was first seen unhealthy in a cluster with a quorum, by member ID."""
        self.last_answers = silence.track_agent_answers(stack.state.lock.last_answers, statuses)
        """What each polled instance has last reported during this event, by address."""
        self._firewall = find_firewall(stack.settings.base_user_data)
        self._last_view: ClusterView | None = None
        self._is_cluster_silent = False
        """Whether no member has responded to the last observation, although the cluster has started."""
        self._diagnosis = LearnerDiagnosis(stack, gateway)

    @property
    def current_view(self) -> ClusterView | None:
        """Return the last view, or None if the cluster has not started, or has stopped responding since."""
        return None if self._is_cluster_silent else self._last_view

    def observe(self) -> ObservedState:
        """Observe the cluster, and poll the instances whose members have not joined or are not healthy yet."""
        # This can take seconds, so it precedes the view.
        causes = self._diagnosis.find_causes(self._last_view)

        now = self._services.clock.monotonic()
        is_poll_due = now - self._statuses_polled_at >= STATUS_POLL_INTERVAL_SECONDS
        # The status of a ready instance matters only when it is about to join, and so not while a learner is loading.
        learners = self._last_view.learners if self._last_view else ()
        joining_count = MAX_PENDING_JOINS if all(learner.health.serving for learner in learners) else 1
        identities = [
            candidate
            for number, candidate in enumerate(self._pending_members)
            if number < joining_count
            or self._statuses[candidate].state != READY
            or self._statuses[candidate].pending_shutdown
        ]
        view = self._read_view_and_verify_cluster_id(identities if is_poll_due else ())

        members = {
            desired.identity: view and view.find_member_by_url(desired.identity.peer_url)
            for desired in self._desired_members
        }
        pending = [
            identity
            for identity, member in members.items()
            if not member or (member.is_learner and not member.health.serving)
        ]
        pending.sort(key=lambda identity: not members[identity])  # Put a learner first.

        # A status from the time when the member was healthy is outdated.
        unpolled = (
            pending
            if is_poll_due and view is None
            else [identity for identity in pending if identity not in self._pending_members]
        )
        self._record_statuses(self._services.proxy.get_instance_statuses(unpolled))
        self._pending_members = pending
        if is_poll_due:
            self._statuses_polled_at = now

        if any(list_blocking_errors(self._statuses[identity].boot_errors) for identity in pending):
            self._poll_voters_with_user_data(view)

        if view:
            self._last_view = view
            self.last_answers = silence.track_serving_members(self.last_answers, view)
            self._unhealthy_since = resize.track_unhealthy_voters(self._unhealthy_since, view, now)
        unhealthy_seconds = {member_id: now - since for member_id, since in self._unhealthy_since.items()}
        return ObservedState(
            view,
            self._statuses,
            unhealthy_seconds=unhealthy_seconds,
            learner_causes=causes,
            last_answers=self.last_answers,
            firewall=self._firewall,
            voter_statuses=self._voter_statuses,
        )

    def _poll_voters_with_user_data(self, view: ClusterView | None) -> None:
        """Ask the serving voters whether their documents have failed. That is final, so each is asked only once."""
        members = [managed.desired for managed in self._stack.state.members if managed.user_data_hash]
        unpolled = [
            member.identity
            for member in resize.list_serving_members(members, view)
            if member.identity not in self._voter_statuses
        ]
        self._voter_statuses |= self._services.proxy.get_instance_statuses(unpolled)

    def _record_statuses(self, statuses: Mapping[Identity, InstanceStatus]) -> None:
        self._statuses |= statuses
        self.last_answers = silence.track_agent_answers(self.last_answers, statuses)

    def _read_view_and_verify_cluster_id(self, identities: Iterable[Identity]) -> ClusterView | None:
        """Return the current view of the cluster, or None if the cluster has not started yet.

        The instances in ``identities`` are polled in the same request. The cluster ID is stored when it is first
        seen, and a different ID later raises Refused. So does a cluster that a recovery has replaced.
        """
        state = self._stack.state
        try:
            view, statuses = self._gateway.view_with_statuses(identities)
        except Unreached:
            raise
        except Retryable:
            if state.cluster_id or self._stack.settings.endpoints:
                self._is_cluster_silent = True
                raise
            return None
        self._is_cluster_silent = False
        self._record_statuses(statuses)

        if not state.cluster_id:
            check_is_current_cluster(state, view)
            self._stack.lock.write_state(state.with_cluster_id(view.cluster_id))
        elif state.cluster_id != view.cluster_id:
            remedy = f"if members were restored or wiped by hand, {CHECK_STATUS_REMEDY}"
            if self._stack.settings.endpoints:
                remedy = f"correct ExistingEndpoints, or {remedy}"
            raise Refused(
                f"the endpoints belong to the cluster {format_hex_id(view.cluster_id)}, but {self._stack.cluster} is"
                f" {format_hex_id(state.cluster_id)}",
                remedy,
            )
        return view

    def explain_timeout(self, timeout: Problem) -> Problem:
        """Add what the instances know to the problem of a resize that has timed out."""
        statuses = self._poll_unhealthy_voters()
        problem = self._add_silent_voters(timeout, statuses)

        silent = self._find_silent_member()
        console_hint = self._format_console_output_hint(silent) if silent else ""
        text = problem.text + self._format_causes(statuses) + console_hint

        # An instance that has answered has got its UserData, so the denied download is another one.
        if (
            silent
            and silent.identity.address not in self.last_answers
            and shows_denied_download(console_hint)
        ):
            return build_denial(f"{DENIED_DOWNLOAD_TEXT}: {text}", "")
        return replace(problem, text=text)

    def _poll_unhealthy_voters(self) -> dict[Identity, InstanceStatus]:
        """Ask the agents of the unhealthy voters for the cause, which a rollback deletes with a new instance.

        If no member responds, the last view is outdated, and the instances that have answered this event are asked.
        """
        voters = self._last_view.voters if self._last_view else ()
        hosts = {host for voter in voters if not voter.health.serving for host in voter.hosts}
        if self._is_cluster_silent:
            hosts |= self.last_answers.keys()
        identities = [
            desired.identity for desired in self._desired_members if desired.identity.address in hosts
        ]

        try:
            return self._services.proxy.get_instance_statuses(identities)
        except (Refused, Retryable) as error:
            logger.warning("cannot examine the unhealthy members: %s", error)
            return {}

    def _add_silent_voters(self, timeout: Problem, statuses: Mapping[Identity, InstanceStatus]) -> Problem:
        """Add the voters that have fallen silent during this event. The plan names only members without a vote."""
        answers = {
            identity.name: self.last_answers[identity.address]
            for identity, status in statuses.items()
            if status.state == UNREACHABLE and identity.address in self.last_answers
        }
        if not answers:
            return timeout

        descriptions = [silence.describe_silence(name, answer) for name, answer in answers.items()]
        advice = silence.advise_on_silence(answers.values(), self._firewall)
        return replace(
            timeout,
            text="; ".join([timeout.text, *descriptions]),
            remedy=silence.join_remedies(advice, timeout.remedy),
        )

    def _format_causes(self, statuses: Mapping[Identity, InstanceStatus]) -> str:
        """Describe the causes that these statuses of unhealthy voters show, for use in an error message."""
        view = self.current_view
        members = [collect_evidence(identity, view, statuses, {}, HealthHistory()) for identity in statuses]
        causes = (cause for cause in find_causes(members, None) if cause.kind != "unknown")
        return "".join(f"; on {cause.member}, {cause.text}" for cause in causes)

    def _find_silent_member(self) -> DesiredMember | None:
        """Return the first desired member whose instance has not responded to its last poll."""
        for desired in self._desired_members:
            if self._statuses.get(desired.identity, InstanceStatus("")).state == UNREACHABLE:
                return desired
        return None

    def _format_console_output_hint(self, silent: DesiredMember) -> str:
        """Quote the most telling line of an unreachable instance's EC2 console, for use in an error message.

        The console is the only place that can show why the instance does not respond. The result is empty if there
        is no such line.
        """
        line = self._services.instances.read_console_line(silent.instance)
        # Any other line may be the output of the user's script, which must not appear in the stack's events.
        if self._stack.settings.base_user_data:
            line = find_failure_line(line)
        return f"; the console of {silent.name} shows: {line}" if line else ""
