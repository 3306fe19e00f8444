"""Check the stack's resources in AWS: its instances, zones, schedules and alarms."""

from __future__ import annotations

import re
from collections.abc import Iterator

from etcd_resize.model.aws.copy_keys import COPIES_HELP, find_copy_bucket_without_key
from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.planning.silence import join_remedies
from etcd_resize_cli.diagnosis.actions import (
    REPAIR,
    SNAPSHOT,
    Action,
    Replace,
    Subcommand,
    format_actions,
    parse_actions,
)
from etcd_resize_cli.diagnosis.findings import Finding, Severity
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.stack_parameters import StackParameters

OWN_MEMBER_NAME_PATTERN = re.compile(r"-[1-7]$")
"""The name suffix of the stack's own members. Members that other stacks add through its function have other names."""
PROVIDER_ERRORS_ALARM = "ProviderErrorsAlarm"
MAINTENANCE_ERRORS_ALARM = "MaintenanceErrorsAlarm"
HEALTH_SILENT_ALARM = "HealthSilentAlarm"
ALARM_REMEDIES: dict[str, tuple[str, tuple[Action, ...]]] = {
    MAINTENANCE_ERRORS_ALARM: ("etcd-resize logs maintenance shows why", (SNAPSHOT,)),
    PROVIDER_ERRORS_ALARM: ("etcd-resize logs shows why", (REPAIR,)),
    "FailedResizeAlarm": ("etcd-resize why shows what has failed", ()),
    "HealthErrorsAlarm": ("etcd-resize logs health shows why", ()),
    HEALTH_SILENT_ALARM: (
        "most other alarms cannot fire meanwhile. Run etcd-resize logs health, and see docs/incidents/health-check.md",
        (),
    ),
}
"""The remedy and the actions for each alarm whose cause does not appear in the health report."""
RECENT_SNAPSHOT_SECONDS = 300.0
"""A snapshot younger than this shows that the maintenance function is taking snapshots again."""
CA_CHANGE_HELP = "docs/guides/tls.md#change-the-certificate-authority"
AWS_MANAGED_SNS_KEY = "alias/aws/sns"
"""The policy of this key cannot be changed, and does not let CloudWatch use it."""


def check_tags_and_schedules(situation: Situation) -> Iterator[Finding]:
    """Report what keeps the Lambda functions from working: missing tags and disabled schedules."""
    if untagged := [instance.label for instance in situation.instances if not instance.has_provider_tag]:
        text = f"the tag etcd-resize:provider is missing on the instances of {', '.join(untagged)}"
        yield Finding(
            "instance",
            f"{text}, so the stack can neither protect nor replace them",
            "",
            (REPAIR,),
            Severity.WARNING,
        )
    if situation.disabled_schedules:
        text = f"these schedules of the stack are turned off: {', '.join(situation.disabled_schedules)}"
        yield Finding("automatic", text, "", (REPAIR,), Severity.WARNING)


def check_instance_types(situation: Situation) -> Iterator[Finding]:
    """Report the instances whose types were changed outside the stack. Only the user knows whether to keep them."""
    new_type = situation.parameters.instance_type
    launch_types = {managed.instance: managed.launch_type for managed in situation.report.managed}
    for instance in situation.instances:
        if instance.loses_changed_type(launch_types.get(instance.id, ""), new_type):
            replacement = Replace(parameters=(f"InstanceType={instance.instance_type}",))
            command = format_actions([replacement], situation.options)
            yield Finding(
                "instance",
                f"the type of {instance.label} was changed to {instance.instance_type} outside the stack, but its"
                f" next replacement gets {new_type}, even an automatic one",
                f"to keep the type, give it to all members with {command}. Otherwise, replace the member",
                severity=Severity.WARNING,
                members=(instance.member,),
            )


def find_orphaned_instances(situation: Situation) -> list[MemberInstance]:
    """Return the stack's EC2 instances that no longer belong to any member of the cluster.

    A rollback leaves such an instance behind if its member was still voting, and nothing else deletes it. Return an
    empty list while the cluster is unhealthy or changing, because the data on these instances may be needed.
    Instances in a failed zone are omitted, because EC2 may be unable to terminate them.
    """
    if not situation.has_healthy_cluster or situation.is_changing:
        return []
    addresses = {member.address for member in situation.assessment.members}
    return [
        instance
        for instance in situation.instances
        if instance.address not in addresses
        and OWN_MEMBER_NAME_PATTERN.search(instance.member)
        and not instance.is_terminated
        and instance.zone not in situation.failed_zones
    ]


def check_orphaned_instances(situation: Situation) -> Iterator[Finding]:
    """Report the instances that have no member."""
    if names := ", ".join(instance.label for instance in find_orphaned_instances(situation)):
        text = f"these instances have no member any more, and cost money: {names}"
        yield Finding("instance", text, "", (REPAIR,), Severity.WARNING)


def check_zone_tolerance(situation: Situation) -> Iterator[Finding]:
    """Report that the loss of one zone would cost the quorum, with the move or the size that avoids this.

    Neither is the next command. The size is the user's choice, and the zone of a move may still be out of order.
    """
    move = situation.layout_warning
    size = situation.size_warning
    if not (warning := move or size):
        return
    command = format_actions(parse_actions(warning.command), situation.options)
    remedy = join_remedies(*(problem.remedy for problem in (size, move) if problem))
    yield Finding(
        "zone",
        f"Warning: {warning.text}",
        f"{remedy}. Run: {command}" if command else remedy,
        severity=Severity.WARNING if size else Severity.NOTICE,
    )


def check_alarms(situation: Situation, *, has_other_findings: bool) -> Iterator[Finding]:
    """Report each CloudWatch alarm that is firing.

    An alarm's cause is described as resolved only if the alarm is based on the health report, the cluster is
    healthy, and there are no other findings.
    """
    age = situation.report.snapshot_age
    for alarm in situation.alarms:
        remedy, actions = ALARM_REMEDIES.get(alarm, ("", ()))
        if alarm == MAINTENANCE_ERRORS_ALARM and age is not None and age < RECENT_SNAPSHOT_SECONDS:
            actions = ()

        is_resolved = situation.is_healthy and not (has_other_findings or remedy)
        text = (
            f"{alarm} fires, but its cause is over. It ends within minutes"
            if is_resolved
            else f"{alarm} fires"
        )
        needs_attention = bool(actions) or alarm == HEALTH_SILENT_ALARM
        yield Finding(
            "alarm", text, remedy, actions, Severity.WARNING if needs_attention else Severity.NOTICE
        )


def check_alarm_topic(situation: Situation) -> Iterator[Finding]:
    """Report each known reason why the alarms' notifications cannot be delivered."""
    yield from check_email_topic(situation)
    yield from check_own_topic(situation)


def check_own_topic(situation: Situation) -> Iterator[Finding]:
    """Report each known reason why the topic in ``AlarmTopicArn`` delivers no alarm."""
    topic = situation.alarm_topic
    effect = (
        "only AlarmEmail can get the alarms"
        if situation.parameters.alarm_email
        else "the alarms notify nobody"
    )
    for applies, cause, remedy in (
        (topic.exists is False, "does not exist", "create it again, or set AlarmTopicArn to another topic"),
        (
            topic.kms_key.rpartition(":")[2] == AWS_MANAGED_SNS_KEY,
            "is encrypted with the key aws/sns, which CloudWatch cannot use",
            "turn its encryption off, or choose a customer managed key that cloudwatch.amazonaws.com may use",
        ),
        (
            topic.has_confirmed_subscription is False,
            "has no confirmed subscription",
            "subscribe to it, and confirm the subscription",
        ),
    ):
        if applies:
            yield Finding(
                "alarm",
                f"{effect}, because the topic {situation.parameters.alarm_topic_arn} {cause}",
                f"{remedy}. Then send a test (docs/guides/production.md#what-only-you-can-do)",
                severity=Severity.WARNING,
            )


def check_email_topic(situation: Situation) -> Iterator[Finding]:
    """Report that the alarms do not reach ``AlarmEmail``, and how to get a new request for its confirmation.

    A subscription that the user makes by hand would outlast a change of the address, so the stack makes it again.
    """
    topic = situation.email_topic
    address = situation.parameters.alarm_email
    if not address or False not in (topic.exists, topic.has_confirmed_subscription):
        return

    renewal = "get a new email, deploy with an empty AlarmEmail, and then with the address again"
    if situation.root_name in {"", situation.name} and not situation.parameters.managed_by:
        deployments = [Subcommand(("deploy", f"AlarmEmail={value}")) for value in ("", address)]
        renewal = f"{renewal}. Run: {format_actions(deployments, situation.options)}"

    if topic.exists:
        cause = "the stack's topic has no confirmed subscription"
        remedy = (
            f"open the link that AWS has sent to that address, which expires after 48 hours. To {renewal}"
        )
    else:
        cause = "the stack's topic does not exist"
        remedy = f"to create it and {renewal}"
    yield Finding(
        "alarm", f"the alarms do not reach {address}, because {cause}", remedy, severity=Severity.WARNING
    )


def check_snapshot_rate(parameters: StackParameters) -> Iterator[Finding]:
    """Report an empty ``SnapshotRate``, which usually comes from an unset variable.

    It is the only parameter whose empty value turns off what its default turns on.
    """
    if parameters.has_empty_snapshot_rate:
        yield Finding(
            "snapshot",
            "SnapshotRate is empty, which turns off the scheduled snapshots, and by default their alarm and check",
            "deploy with 'SnapshotRate=rate(1 hour)', or with SnapshotRate=off if that is intended",
            severity=Severity.WARNING,
        )


def check_snapshot_age_limit(parameters: StackParameters) -> Iterator[Finding]:
    """Report a ``cron`` schedule without a maximum age, with which ``SnapshotAgeAlarm`` never fires."""
    if parameters.lacks_snapshot_age_limit:
        yield Finding(
            "snapshot",
            "no alarm fires if the snapshots stop, because SnapshotRate is a cron schedule and"
            " SnapshotMaxAgeHours is 0",
            "set SnapshotMaxAgeHours to twice the schedule's longest interval, like 48 for a daily one",
            severity=Severity.WARNING,
        )


def check_copy_key(parameters: StackParameters) -> Iterator[Finding]:
    """Report copies of the snapshots that have no KMS key. Only new copies are refused without one."""
    if not (bucket := find_copy_bucket_without_key(parameters)):
        return

    exposed = "all data"
    remedy = f"create a KMS key in that bucket's region, and deploy with its ARN in SnapshotCopyKeyArn ({COPIES_HELP})"
    if parameters.has_tls:
        exposed += " and the CA's private key"
        remedy += f". The existing copies stay readable, so then change the CA ({CA_CHANGE_HELP})"

    text = f"every role that may read the bucket {bucket} gets {exposed}, because the copies have no KMS key"
    yield Finding("snapshot", text, remedy, severity=Severity.WARNING)
