"""Format the health report as text, and answer simple questions about it. This module does no I/O.

The module ``findings`` decides what the user should do.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from etcd_resize.etcd import releases
from etcd_resize.model.serialization import to_dict
from etcd_resize_cli import formatting
from etcd_resize_cli.diagnosis.findings import HealthReport, MemberInstance, get_member_address
from etcd_resize_cli.diagnosis.report_problems import parse_report_problems

MIB = 1024 * 1024
TRANSIENT_PROBLEM_KINDS = {"learner", "ghost", "stray", "size"}
"""The kinds of problems that a stack update causes, and that disappear when it finishes."""
URGENT_WARNING_KINDS = {"disk", "read-only", "out-of-memory", "open-files", "flapping", "downgrade"}
"""The kinds of warnings with which a cluster is not called fine, although all its members are healthy."""


def drop_transient_problems(report: HealthReport) -> HealthReport:
    """Return a copy of the report without the problems that members cause while they join or leave."""
    if "state" not in report:
        return report
    joining = {member["id"] for member in report["members"] if member["learner"]}
    lasting = [
        problem
        for problem in parse_report_problems(report, "problems")
        if problem.kind not in TRANSIENT_PROBLEM_KINDS and problem.member not in joining
    ]
    state = "healthy" if report["state"] == "degraded" and not lasting else report["state"]
    values = {
        "problems": [*map(to_dict, lasting)],
        "warnings": [*map(to_dict, parse_report_problems(report, "warnings"))],
    }
    return {**report, "state": state, "wanted": len(report["members"]), "findings": values}


def is_login_rejected(report: HealthReport) -> bool:
    """Return whether etcd is running, but rejects the login of the stack's Lambda functions.

    The health of the members is unknown in that case.
    """
    return report.get("state") == "degraded" and not report["members"]


def format_health_headline(stack: str, report: HealthReport) -> str:
    """Return one sentence that states whether the cluster works and how many members are healthy."""
    if "state" not in report:
        return f"{stack} has no health report."
    members = report["members"]
    total = max(report["wanted"], len(members))  # Other stacks may have members in the cluster.
    count = f"{sum(member['healthy'] for member in members)} of {total} members are healthy"
    if is_login_rejected(report):
        return f"{stack} works, but its functions have no access to etcd."
    if report["state"] == "healthy" and (rejected := report.get("rejected_clients")):
        clients = f"the client {rejected[0]}" if len(rejected) == 1 else f"{len(rejected)} clients"
        return f"{stack} works, but {clients} cannot connect: {count}."
    if report["state"] == "healthy":
        warning_kinds = {warning.kind for warning in parse_report_problems(report, "warnings")}
        verdict = "works, but needs attention" if warning_kinds & URGENT_WARNING_KINDS else "is fine"
        return f"{stack} {verdict}: {count}."
    if report["state"] == "degraded" and not report.get("alarms"):
        return f"{stack} works, but something is wrong: {count}."
    return f"{stack} does not work: clients cannot write. {count}."


def describe_running_or_failed_stack_operation(status: str) -> str:
    """Return a sentence about a stack operation that is in progress or has failed, or an empty string otherwise."""
    if status.endswith("_IN_PROGRESS"):
        return f"CloudFormation is changing the stack: {status}."
    return f"The last change of the stack failed: {status}." if is_failed_status(status) else ""


def is_failed_status(status: str) -> bool:
    """Return whether a stack status means that the last operation has finished with a failure or a rollback."""
    return not status.endswith("_IN_PROGRESS") and (not status.endswith("E_COMPLETE") or "ROLLBACK" in status)


def needs_recovery(report: HealthReport) -> bool:
    """Return whether the cluster has no quorum, or an earlier recovery has not finished."""
    return report.get("state") == "unavailable" or report.get("recovering", False)


def is_cluster_healthy(report: HealthReport) -> bool:
    """Return whether the report states that the cluster is healthy."""
    return report.get("state") == "healthy"


def format_member_table(report: HealthReport, instances: Collection[MemberInstance]) -> list[str]:
    """Return the lines of a table with one row for each member, and for each instance that has no member."""
    rows = [("member", "", "etcd", "database", "image", "zone", "address", "instance")]
    by_address = {instance.address or instance.id: instance for instance in instances}
    for member in sorted(report.get("members", []), key=lambda member: member["name"]):
        instance = by_address.pop(get_member_address(member), None)
        name = member["name"] or (instance.member if instance else member["id"])
        rows.append(
            (
                name,
                *_format_member_cells(member),
                instance.zone if instance else "",
                get_member_address(member),
                _format_instance_cell(instance) if instance else "",
            )
        )
    absent = "NO MEMBER" if report.get("members") else "?"
    rows += [
        (
            instance.member,
            absent,
            "",
            "",
            "",
            instance.zone,
            instance.address,
            _format_instance_cell(instance),
        )
        for instance in by_address.values()
    ]
    return formatting.format_table(rows)


def _format_instance_cell(instance: MemberInstance) -> str:
    """Return the instance ID for the member table, followed by the instance's state unless it is ``running``."""
    return instance.id if instance.state == "running" else f"{instance.id} {instance.state}"


def _format_member_cells(member: Mapping[str, Any]) -> tuple[str, str, str, str]:
    """Return the table cells for a member's role, etcd version, database size and image."""
    role = "leader" if member["leader"] else "learner" if member["learner"] else "healthy"
    return (
        role if member["healthy"] else "NOT HEALTHY",
        member["version"] or "?",
        f"{member['db_size'] / MIB:.0f} MiB, {member['quota_used']:.0%}" if member["version"] else "?",
        _format_image_age(member),
    )


def _format_image_age(member: Mapping[str, Any]) -> str:
    """Format the age of a member's AMI in days, and mention a newer AMI if there is one.

    An AMI is shown as ``withdrawn`` if its age is unknown and a newer one exists.
    """
    days, newer = member.get("image_days"), member.get("newer_image")
    age = f"{days:.0f} days" if days is not None else "withdrawn" if newer else "?"
    return f"{age}, newer exists" if newer else age


def format_snapshot_copy_age(report: HealthReport) -> str:
    """Return a sentence about the age of the newest snapshot copy in another region or account, if there is one."""
    if (seconds := report.get("copy_age")) is None:
        return ""
    return (
        f"The newest copy of a snapshot in another region or account is {formatting.format_age(seconds)} old."
    )


def format_patch_release_notice(report: HealthReport) -> str:
    """Return a notice that a newer etcd patch release exists, or an empty string if the members run the newest."""
    version = report.get("newer_version")
    return f"etcd {version} is a newer patch release: etcd-resize upgrade installs it." if version else ""


def format_outdated_members_notice(outputs: Mapping[str, str]) -> str:
    """Return a notice that names the members which still run with earlier settings, or an empty string."""
    names = outputs.get("Outdated", "none")
    if names == "none":
        return ""
    return f"These members keep earlier settings until you run etcd-resize replace --all: {names}"


def describe_defragmentation_risk(report: HealthReport) -> str:
    """Return a warning if the etcd version of a member makes a defragmentation risky, or else an empty string."""
    return releases.describe_defragmentation_risk(member["version"] for member in report.get("members", ()))


def is_member_removed(report: HealthReport, name: str) -> bool:
    """Return whether the cluster has a quorum and does not list a member of this name."""
    return bool(report.get("has_quorum")) and all(member["name"] != name for member in report["members"])


def is_member_healthy(report: HealthReport, name: str) -> bool:
    """Return whether the cluster has a healthy member of this name."""
    return any(member["name"] == name and member["healthy"] for member in report.get("members", []))


def list_unhealthy_voters(report: HealthReport) -> list[str]:
    """Return the names of the voting members that are not healthy."""
    members = report.get("members", ())
    return [member["name"] for member in members if not (member["healthy"] or member["learner"])]


def find_login_problem(report: HealthReport) -> str:
    """Return the message of the authentication problem that blocks the Lambda functions, or an empty string.

    With such a problem, the functions can neither take snapshots nor change members.
    """
    return next(
        (
            str(problem)
            for problem in parse_report_problems(report, "problems")
            if problem.kind in {"login", "password"}
        ),
        "",
    )


def list_foreign_voters(report: HealthReport) -> list[str]:
    """Return the names of the healthy voters that this stack did not add, or none if there is no quorum."""
    own_addresses = {managed["address"] for managed in report.get("managed", ())}
    return [
        member["name"]
        for member in (report["members"] if own_addresses and report.get("has_quorum") else ())
        if member["healthy"] and not member["learner"] and get_member_address(member) not in own_addresses
    ]


def describe_whether_deletion_takes_snapshot(report: HealthReport) -> str:
    """Return text for the deletion prompt that says whether a last snapshot will be written to the S3 bucket.

    The text completes a sentence that begins with "The bucket NAME".
    """
    if report.get("state") == "unavailable":
        return (
            "stays, but gets no last snapshot, because the cluster does not answer.\nIf you need its newest data, run"
            " etcd-resize restart first, with the names of its members."
        )
    return "stays, and gets a last snapshot. No client is stopped for it, so it lacks what clients write after that."


def find_reason_final_snapshot_would_fail(report: HealthReport, stopped: Sequence[str]) -> str:
    """Return why no last snapshot can be taken before the stack is deleted, or an empty string if one can.

    The message includes a remedy. The provider function would refuse the deletion for the same reason. ``stopped``
    names the members whose instances are stopped.
    """
    if report.get("recovering"):
        return "a repair or a restore has not finished. Run etcd-resize repair"
    if stopped and report.get("state") == "unavailable":
        return f"stopped instances may have the newest data. Run etcd-resize restart {' '.join(stopped)}"
    return find_login_problem(report)


def describe_resize(before: int, after: int) -> str:
    """Return a few sentences that explain what a resize from ``before`` to ``after`` members will do."""
    if after == before:
        return "Nothing changes."
    even_size_warning = "" if after % 2 else f" {after} members survive no more losses than {after - 1}."
    if after > before:
        return f"New instances boot. When all are ready, they join one at a time.{even_size_warning}"
    return (
        "The last members leave one at a time, after a snapshot."
        f" Then their instances are deleted.{even_size_warning}"
    )
