"""Query the state of a stack's CloudWatch alarms, their SNS topics, and its EventBridge schedules."""

from __future__ import annotations

import re

from etcd_resize.aws import paginate
from etcd_resize_cli.cloud.alarm_topic import AlarmTopic
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.iam.role_prefixes import MAX_PREFIX_LENGTH
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account


def describe_alarm_topic(account: Account, arn: str) -> AlarmTopic:
    """Describe a topic that the alarms notify. If ``arn`` is empty, nothing is known.

    A denial causes no warning, because it is normal for another account's topic, and under an older policy.
    """
    if match := re.match(r"arn:[^:]+:sns:(?P<region>[^:]+):", arn):
        with denials.skip_on_error("check the alarms' topic", warn_if_denied=False):
            client = account.client("sns", match["region"])
            try:
                attributes = client.get_topic_attributes(TopicArn=arn).get("Attributes", {})
            except client.exceptions.NotFoundException:
                return AlarmTopic(exists=False)

            confirmed = attributes.get("SubscriptionsConfirmed", "")
            return AlarmTopic(
                exists=True,
                kms_key=attributes.get("KmsMasterKeyId", ""),
                has_confirmed_subscription=int(confirmed) > 0 if confirmed.isdecimal() else None,
            )
    return AlarmTopic()


def list_firing_alarms(account: Account, stack: Stack) -> dict[str, str]:
    """Return the stack's CloudWatch alarms that are firing, as a mapping from logical ID to alarm name.

    The mapping is empty if the user may not list alarms, or if CloudWatch fails.
    """
    prefix = f"{stack.name}-Watch-"
    query = {"AlarmNamePrefix": prefix, "StateValue": "ALARM"}
    names: list[str] = []
    with denials.skip_on_error("check the alarms"):
        firing = paginate(account.client("cloudwatch"), "describe_alarms", "MetricAlarms", **query)
        names = sorted(alarm["AlarmName"] for alarm in firing)
    return {short[0]: name for name in names if (short := re.search(r"\w+Alarm", name.removeprefix(prefix)))}


def fetch_alarm_actions(account: Account, stack: Stack) -> dict[str, bool] | None:
    """Return whether the actions of each of the stack's alarms are enabled, or None if that is unknown."""
    query = {"AlarmNamePrefix": f"{stack.name}-Watch-"}
    with denials.skip_on_error("check the alarms"):
        alarms = list(paginate(account.client("cloudwatch"), "describe_alarms", "MetricAlarms", **query))
        if all("ActionsEnabled" in alarm for alarm in alarms):
            return {alarm["AlarmName"]: alarm["ActionsEnabled"] for alarm in alarms}
    return None


def fetch_rule_states(account: Account, stack: Stack) -> dict[str, bool]:
    """Return whether each EventBridge rule that may be the stack's is enabled. A missing rule is unknown."""
    prefix = f"{stack.name}-"[:MAX_PREFIX_LENGTH]
    with denials.skip_on_error("check the schedules"):
        rules = paginate(account.client("events"), "list_rules", "Rules", NamePrefix=prefix)
        return {rule["Name"]: rule["State"] != "DISABLED" for rule in rules}
    return {}
