"""Emulate SNS's email subscriptions, which ministack confirms at once, and to which it delivers nothing.

The playground sends no email. It writes a record of the kind `email` to the journal instead. The record of a request
for confirmation has the `token` for ConfirmSubscription. Unlike on AWS, a request never expires.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Any

from playground.host.journal import Journal
from playground.server import internals
from playground.server.internals import Record

sns = internals.sns

SUBSCRIPTION_TYPE = "AWS::SNS::Subscription"
CONFIRMATION_SUBJECT = "AWS Notification - Subscription Confirmation"
PENDING_MESSAGE = "Cannot unsubscribe a subscription that is pending confirmation"


def install_email_subscriptions(journal: Journal) -> None:
    """Patch ministack, so that an address must confirm its subscription, and then gets each notification."""
    _patch_creation(journal)
    _patch_deletion()
    fan_out = sns._fanout

    def deliver(
        topic_arn: str, message_id: str, message: str, subject: str, *others: Any, **keywords: Any
    ) -> None:
        fan_out(topic_arn, message_id, message, subject, *others, **keywords)
        for subscription in _list_email_subscriptions(topic_arn):
            if subscription["confirmed"]:
                journal.write(
                    "email", to=subscription["endpoint"], topic=topic_arn, subject=subject, body=message
                )

    sns._fanout = deliver


def _patch_creation(journal: Journal) -> None:
    """Make each new email subscription wait for its confirmation, whether the API or a stack creates it."""
    subscribe = sns._subscribe
    create = internals.provisioners._sns_sub_create

    def request_confirmations(topic_arn: str) -> None:
        for subscription in _list_email_subscriptions(topic_arn):
            if not subscription.get("_was_requested"):
                token = internals.new_uuid()
                subscription.update(confirmed=False, token=token, _was_requested=True)
                subscription["attributes"]["PendingConfirmation"] = "true"
                address = subscription["endpoint"]
                journal.write("email", to=address, topic=topic_arn, subject=CONFIRMATION_SUBJECT, token=token)
        _refresh_counts(topic_arn)

    def subscribe_through_api(parameters: Record) -> Any:
        response = subscribe(parameters)
        request_confirmations(sns._p(parameters, "TopicArn"))
        return response

    def create_resource(logical_id: str, properties: Record, stack_name: str) -> Any:
        result = create(logical_id, properties, stack_name)
        request_confirmations(properties["TopicArn"])
        return result

    sns._subscribe = subscribe_through_api
    internals.provisioners._sns_sub_create = create_resource
    internals.provisioners._RESOURCE_HANDLERS[SUBSCRIPTION_TYPE]["create"] = create_resource


def _patch_deletion() -> None:
    """Keep a pending subscription. The API refuses its deletion, and CloudFormation only detaches it from the stack."""
    unsubscribe = sns._unsubscribe
    delete = internals.provisioners._sns_sub_delete

    def unsubscribe_through_api(parameters: Record) -> Any:
        if _is_pending(sns._p(parameters, "SubscriptionArn")):
            return sns._error("InvalidParameter", PENDING_MESSAGE, HTTPStatus.BAD_REQUEST)
        return unsubscribe(parameters)

    def delete_resource(arn: str, properties: Record) -> None:
        if not _is_pending(arn):
            delete(arn, properties)
            _refresh_counts(_get_topic_arn(arn))

    sns._unsubscribe = unsubscribe_through_api
    internals.provisioners._sns_sub_delete = delete_resource
    internals.provisioners._RESOURCE_HANDLERS[SUBSCRIPTION_TYPE]["delete"] = delete_resource


def _list_email_subscriptions(topic_arn: str) -> list[Record]:
    topic = sns._topic_by_arn_any_scope(topic_arn) or {}
    return [entry for entry in topic.get("subscriptions", ()) if entry["protocol"] == "email"]


def _is_pending(arn: str) -> bool:
    subscriptions = _list_email_subscriptions(_get_topic_arn(arn))
    return any(entry["arn"] == arn and not entry["confirmed"] for entry in subscriptions)


def _get_topic_arn(subscription_arn: str) -> str:
    return subscription_arn.rpartition(":")[0]


def _refresh_counts(topic_arn: str) -> None:
    if topic := sns._topic_by_arn_any_scope(topic_arn):
        sns._refresh_subscription_counts(topic)
