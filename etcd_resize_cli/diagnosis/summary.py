"""Turns the health report into text. ``findings`` says what to do. PURE."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from etcd_resize.model.serialization import to_dict
from etcd_resize_cli import cells
from etcd_resize_cli.diagnosis.earlier import problems
from etcd_resize_cli.diagnosis.findings import Instance, Report, host

MIB = 1024 * 1024
PASSING = {"learner", "ghost", "stray", "size"}
"""The kinds of problems that a change of the stack causes, and that end with it."""


def while_changing(report: Report) -> Report:
    """The report without the problems that members cause while they join or leave."""
    if "state" not in report:
        return report
    joining = {member["id"] for member in report["members"] if member["learner"]}
    lasting = [
        it for it in problems(report, "problems") if it.kind not in PASSING and it.member not in joining
    ]
    state = "healthy" if report["state"] == "degraded" and not lasting else report["state"]
    values = {"problems": [*map(to_dict, lasting)], "warnings": [*map(to_dict, problems(report, "warnings"))]}
    return {**report, "state": state, "wanted": len(report["members"]), "findings": values}


def has_no_access(report: Report) -> bool:
    """Whether the cluster works, but does not accept the functions' user. So their health is unknown."""
    return report.get("state") == "degraded" and not report["members"]


def headline(stack: str, report: Report) -> str:
    """Whether the cluster is fine."""
    if "state" not in report:
        return f"{stack} has no health report."
    members = report["members"]
    total = max(report["wanted"], len(members))  # others can have members in the cluster
    count = f"{sum(member['healthy'] for member in members)} of {total} members are healthy"
    if has_no_access(report):
        return f"{stack} works, but its functions have no access to etcd."
    if report["state"] == "healthy" and (rejected := report.get("rejected_clients")):
        clients = f"the client {rejected[0]}" if len(rejected) == 1 else f"{len(rejected)} clients"
        return f"{stack} works, but {clients} cannot connect: {count}."
    if report["state"] == "healthy":
        return f"{stack} is fine: {count}."
    if report["state"] == "degraded" and not report.get("alarms"):
        return f"{stack} works, but something is wrong: {count}."
    return f"{stack} does not work: clients cannot write. {count}."


def change(status: str) -> str:
    """What CloudFormation does with a stack, or that the last change failed; empty if there is nothing to say."""
    if status.endswith("_IN_PROGRESS"):
        return f"CloudFormation is changing the stack: {status}."
    return f"The last change of the stack failed: {status}." if has_failed(status) else ""


def has_failed(status: str) -> bool:
    """Whether the last change of a stack at rest has failed."""
    return not status.endswith("_IN_PROGRESS") and (not status.endswith("E_COMPLETE") or "ROLLBACK" in status)


def needs_recovery(report: Report) -> bool:
    """Whether the cluster has no quorum, or an earlier recovery has not ended."""
    return report.get("state") == "unavailable" or report.get("recovering", False)


def is_fine(report: Report) -> bool:
    """Whether the cluster is healthy."""
    return report.get("state") == "healthy"


def table(report: Report, instances: Collection[Instance]) -> list[str]:
    """The members and their instances, a line each, under a heading."""
    rows = [("member", "", "etcd", "database", "image", "address", "instance")]
    by_address = {instance.address or instance.id: instance for instance in instances}
    for member in sorted(report.get("members", []), key=lambda member: member["name"]):
        instance = by_address.pop(host(member), None)
        name = member["name"] or (instance.member if instance else member["id"])
        rows.append((name, *_seen(member), host(member), _described(instance) if instance else ""))
    absent = "NO MEMBER" if report.get("members") else "?"
    rows += [
        (instance.member, absent, "", "", "", instance.address, _described(instance))
        for instance in by_address.values()
    ]
    return cells.aligned(rows)


def _described(instance: Instance) -> str:
    """The ID, and the state if it does not run. A line must fit into 80 columns."""
    return instance.id if instance.state == "running" else f"{instance.id} {instance.state}"


def _seen(member: Mapping[str, Any]) -> tuple[str, str, str, str]:
    role = "leader" if member["leader"] else "learner" if member["learner"] else "healthy"
    return (
        role if member["healthy"] else "NOT HEALTHY",
        member["version"] or "?",
        f"{member['db_size'] / MIB:.0f} MiB, {member['quota_used']:.0%}" if member["version"] else "?",
        _image(member),
    )


def _image(member: Mapping[str, Any]) -> str:
    """The age of the member's image. An image without an age, but with a newer one, was withdrawn."""
    days, newer = member.get("image_days"), member.get("newer_image")
    age = f"{days:.0f} days" if days is not None else "withdrawn" if newer else "?"
    return f"{age}, newer exists" if newer else age


def newest_copy(report: Report) -> str:
    """How old the newest copy in another region or account is; empty if there is none."""
    if (seconds := report.get("copy_age")) is None:
        return ""
    return f"The newest copy of a snapshot in another region or account is {cells.age(seconds)} old."


def newer_etcd(report: Report) -> str:
    """That etcd has published a newer patch release; empty if the members have the newest."""
    version = report.get("newer_version")
    return f"etcd {version} is a newer patch release: etcd-resize upgrade installs it." if version else ""


def outdated(outputs: Mapping[str, str]) -> str:
    """Which members still have earlier settings, by the outputs of their stack; empty if there are none."""
    names = outputs.get("Outdated", "none")
    if names == "none":
        return ""
    return f"These members keep earlier settings until you run etcd-resize replace --all: {names}"


def may_restart(report: Report, name: str) -> bool:
    """Whether this member may be restarted: clients can write without it, or it is not healthy anyway."""
    voters = [member for member in report.get("members", []) if not member["learner"]]
    healthy_others = sum(member["healthy"] and member["name"] != name for member in voters)
    return not is_healthy(report, name) or healthy_others > len(voters) // 2


def has_removed(report: Report, name: str) -> bool:
    """Whether a cluster that works does not list the member."""
    return bool(report.get("has_quorum")) and all(member["name"] != name for member in report["members"])


def is_healthy(report: Report, name: str) -> bool:
    """Whether the cluster has a healthy member of this name."""
    return any(member["name"] == name and member["healthy"] for member in report.get("members", []))


def unhealthy_voters(report: Report) -> list[str]:
    """The names of the voting members that are not healthy."""
    members = report.get("members", ())
    return [member["name"] for member in members if not (member["healthy"] or member["learner"])]


def refusal(report: Report) -> str:
    """Why etcd does not let the functions take snapshots or change members; empty if it does."""
    return next((str(it) for it in problems(report, "problems") if it.kind in {"login", "password"}), "")


def foreign_voters(report: Report) -> list[str]:
    """The names of the healthy voters that the stack has not added; none without a quorum."""
    own = {managed["address"] for managed in report.get("managed", ())}
    return [
        member["name"]
        for member in (report["members"] if own and report.get("has_quorum") else ())
        if member["healthy"] and not member["learner"] and host(member) not in own
    ]


def bucket_then(report: Report) -> str:
    """What happens to the bucket if the stack is deleted now."""
    if report.get("state") == "unavailable":
        return (
            "stays, but gets no last snapshot, because the cluster does not answer.\nIf you need its newest data, run"
            " etcd-resize restart first, with the names of its members."
        )
    return "stays, and gets a last snapshot. No client is stopped for it, so it lacks what clients write after that."


def snapshot_obstacle(report: Report, stopped: Sequence[str]) -> str:
    """Why the function would refuse to delete the cluster, and what to do; empty if it would not.

    ``stopped``: the members whose instances are stopped.
    """
    if report.get("recovering"):
        return "a repair or a restore has not ended. Run etcd-resize repair"
    if stopped and report.get("state") == "unavailable":
        return f"stopped instances may have the newest data. Run etcd-resize restart {' '.join(stopped)}"
    return refusal(report)


def resized(before: int, after: int) -> str:
    """What a resize will do, in a few sentences."""
    if after == before:
        return "Nothing changes."
    even = "" if after % 2 else f" {after} members survive no more losses than {after - 1}."
    if after > before:
        return f"New instances boot. When all are ready, they join one at a time.{even}"
    return f"The last members leave one at a time, after a snapshot. Then their instances are deleted.{even}"
