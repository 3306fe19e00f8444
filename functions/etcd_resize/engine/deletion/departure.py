"""Remove what the stack's members leave behind in a cluster that has members of other owners.

A failure is logged and is not raised, because it must never block the deletion of a stack.
"""

from __future__ import annotations

import logging
from collections.abc import Collection

from etcd_resize.aws import call_with_retries
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.model.membership import NOSPACE_ALARM, ClusterView, format_hex_id
from etcd_resize.model.plan import PLAN_LOG_PREFIX, Clock
from etcd_resize.model.probes.key_values import HEALTH_KEY

DISARM_TIMEOUT_SECONDS = 10.0
DISARM_RETRY_INTERVAL_SECONDS = 1.0

logger = logging.getLogger(__name__)


class DepartedMemberAlarms:
    """Disarms the NOSPACE alarm of each of the stack's members as soon as that member has left.

    etcd keeps the alarm of a removed member, and goes on refusing writes. If all members belong to the stack, their
    quotas are known, and the plan of the resize disarms the alarm instead.
    """

    def __init__(self, gateway: ProxyGateway, clock: Clock) -> None:
        self._gateway = gateway
        self._clock = clock
        self._own_ids: set[int] = set()
        """The IDs of the stack's members in all views so far."""
        self._handled_ids: set[int] = set()

    def disarm_after_departures(self, view: ClusterView, own_hosts: Collection[str]) -> None:
        """Disarm the alarms of the stack's members that an earlier view had, and this view does not have."""
        self._own_ids |= {member.id for member in view.members if member.hosts & set(own_hosts)}
        current_ids = {member.id for member in view.members}
        if current_ids <= self._own_ids:
            return
        alarmed_ids = {alarm.member_id for alarm in view.find_alarms(NOSPACE_ALARM) if alarm.member_id}
        for member_id in alarmed_ids - current_ids - self._handled_ids:
            self._handled_ids.add(member_id)
            if member_id in self._own_ids:
                self._disarm_alarm(member_id)
            else:  # This includes a member that an interrupted invocation has removed.
                _warn_about_alarm(member_id, "its owner is unknown")

    def _disarm_alarm(self, member_id: int) -> None:
        try:
            call_with_retries(
                lambda: self._gateway.disarm_nospace_of_member(member_id),
                (Retryable,),
                DISARM_TIMEOUT_SECONDS,
                DISARM_RETRY_INTERVAL_SECONDS,
                self._clock,
            )
        except Refused as reason:
            _warn_about_alarm(member_id, str(reason))


def _warn_about_alarm(member_id: int, reason: str) -> None:
    """Log the warning in the format of a plan, which the command prints while it follows the stack."""
    logger.warning(
        "%sclean up: Warning: the alarm NOSPACE of the removed member %s blocks all writes. If etcdctl alarm list"
        " shows no other alarm, run etcdctl alarm disarm (the stack has not done so: %s)",
        PLAN_LOG_PREFIX,
        format_hex_id(member_id),
        reason,
    )


def delete_health_key(stack: ManagedStack) -> None:
    """Delete the key that the health check has written to an existing cluster, after the last member has left."""
    try:
        stack.connect(stack.state).delete_key(HEALTH_KEY)
    except (Refused, Retryable) as reason:
        logger.warning("the key %s may be left in the cluster: %s", HEALTH_KEY, reason)
