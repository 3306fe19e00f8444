"""Explain the silence of an instance from what it has answered earlier in the same event.

Nothing here changes what a plan does. It only words the reason and the remedy of a wait.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from etcd_resize.errors import shorten_message
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import (
    READY,
    RESTORE_FAILED_PREFIX,
    RESTORING_PREFIX,
    UNKNOWN,
    UNREACHABLE,
    InstanceStatus,
    LastAnswer,
)
from etcd_resize.model.membership import ClusterView
from etcd_resize.planning.health.causes import (
    MAX_LOG_MESSAGE_LENGTH,
    explain_failed_start,
    find_cause_on_instance,
)
from etcd_resize.planning.health.evidence import MemberEvidence

PENDING_SHUTDOWN_REMEDY = (
    "let BaseUserData reboot at once or not at all, and never power off, or increase TimeoutSeconds"
)
FAILED_RESTORE_REMEDY = "check VolumeSize and the snapshot"
UNEXPLAINED_SILENCE_REMEDY = (
    "check whether something has stopped the instance, exhausted its memory, or changed its network"
)


def track_agent_answers(
    answers: Mapping[str, LastAnswer], statuses: Mapping[Identity, InstanceStatus]
) -> dict[str, LastAnswer]:
    """Return the last answers by address, after a poll that has returned ``statuses``.

    A failing instance may send an incomplete response, which must not erase what it has reported before.
    """
    tracked = dict(answers)
    for identity, status in statuses.items():
        if status.state == UNREACHABLE:
            continue
        answer = _summarize_status(identity.name, status)
        if status.state != UNKNOWN or answer.remedy or identity.address not in tracked:
            tracked[identity.address] = answer
    return tracked


def track_serving_members(answers: Mapping[str, LastAnswer], view: ClusterView) -> dict[str, LastAnswer]:
    """Return the last answers by address, updated for the instances whose etcd serves. Their agents are not polled."""
    serving = {
        host: LastAnswer(f"its etcd was serving as a {'learner' if member.is_learner else 'voter'}")
        for member in view.members
        for host in member.hosts
        if member.health.serving and host in answers
    }
    return {**answers, **serving}


def _summarize_status(name: str, status: InstanceStatus) -> LastAnswer:
    """Return what is worth repeating of a status if it turns out to be the last one."""
    message = shorten_message(status.last_message, MAX_LOG_MESSAGE_LENGTH)
    if status.pending_shutdown:
        return LastAnswer("a pending reboot or shutdown", PENDING_SHUTDOWN_REMEDY, has_pending_shutdown=True)
    if message.startswith(RESTORE_FAILED_PREFIX):
        return LastAnswer(f"it {message}", FAILED_RESTORE_REMEDY)
    if message.startswith(RESTORING_PREFIX):  # Any error of etcd dates from the old cluster.
        return LastAnswer(f"it {message}")

    if cause := find_cause_on_instance(MemberEvidence(name, status=status, is_learner=True)):
        advice = explain_failed_start(name, status)
        return LastAnswer(cause.text, advice.remedy if advice.kind == cause.kind else "")

    if status.state == READY:
        return LastAnswer("its etcd has joined" if status.joined else "it is ready to join")
    detail = f": {message}" if status.state == UNKNOWN and message else ""
    return LastAnswer(f"it {status.not_ready_reason}{detail}")


def describe_silence(name: str, answer: LastAnswer) -> str:
    """Say that an instance no longer answers, and what it has reported last."""
    if answer.has_pending_shutdown:  # This instance is expected to come back.
        return f"{name} does not answer yet, and last reported {answer.report}"
    return f"{name} had answered, but has fallen silent (last report: {answer.report})"


def advise_on_silence(answers: Iterable[LastAnswer], firewall: str) -> str:
    """Return the remedies that the last answers and a firewall suggest, or an empty string if there are none."""
    remedies = [*(answer.remedy for answer in answers), advise_on_firewall(firewall)]
    return join_remedies(*remedies)


def advise_on_firewall(firewall: str) -> str:
    """Return the remedy for the firewall that ``BaseUserData`` mentions, or an empty string if there is none."""
    if not firewall:
        return ""
    return (
        f"check that the firewall in BaseUserData ({firewall}) allows the TCP ports 2378, 2379 and 2380"
        " (etcd-resize help user-data)"
    )


def join_remedies(*remedies: str) -> str:
    """Join the remedies that are not empty, and name each only once."""
    return ". Otherwise, ".join(dict.fromkeys(filter(None, remedies)))
