"""Check a change of ``HostedZoneId`` that keeps ``Domain``, before anything is created and before the old names go.

A lookup of the cluster's names proves nothing at this point, because the old zone still answers it.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from dataclasses import replace
from secrets import token_hex

from etcd_resize.aws import THROTTLING_CODES, call_with_retries, get_error_code
from etcd_resize.aws.queries import ZONE_NOT_FOUND_CODE
from etcd_resize.aws.route53 import HostedZone
from etcd_resize.engine.services import Services
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import RETRY_LATER_REMEDY, Problem, Refused, Retryable
from etcd_resize.model.dns import DnsRecord, MemberNames, ZoneSummary, normalize_name
from etcd_resize.model.plan import PLAN_LOG_PREFIX, Wait
from etcd_resize.model.records import State
from etcd_resize.planning.network import hosted_zone_move
from etcd_resize.planning.network.dns import DNS_TTL_SECONDS, PROPAGATION_TIMEOUT_SECONDS
from etcd_resize.planning.network.hosted_zone_move import ZoneMove
from etcd_resize.resources.settings.permissions import retry_until_permitted

PROBE_LABEL_PREFIX = "etcd-resize-probe-"
PROBE_LOOKUPS = 3
"""How often the probe record must be missed, because a lookup can get lost."""
PROBE_INTERVAL_SECONDS = 2.0
"""The pause between two calls of the probe."""

logger = logging.getLogger(__name__)


def check_zone_move(stack: ManagedStack, state: State) -> str:
    """Raise Refused if the update moves the names to a zone of the user in which the VPC would not find them.

    Return a warning if that is uncertain, and otherwise an empty string. A move out of a deleted zone only gets a
    warning, because it loses no names. A new zone of the stack needs no check, because it is the VPC's most specific
    one. If AWS keeps throttling a call, the update is refused, because a later attempt can be checked.
    """
    record = stack.stored_settings
    domain = stack.settings.domain
    before = dict(record.previous_properties)
    target_id = dict(record.properties).get("HostedZoneId", "")
    keeps_domain = domain and normalize_name(before.get("Domain", "")) == domain
    if not (state.members and keeps_domain) or target_id in {"", before.get("HostedZoneId")}:
        return ""

    try:
        move = retry_until_permitted(
            stack.services,
            lambda: _observe_move(stack, state, before.get("HostedZoneId", ""), target_id),
            Refused,
        )
        # Route 53 itself refuses a domain outside the zone, when the names are published.
        if move.is_proven_by_association or not move.target.contains(domain):
            return ""

        problem = hosted_zone_move.find_competing_zone_problem(move)
        if move.old_zone_id and not problem:
            problem = _probe_target_zone(stack.services, move, min(state.addresses))
        elif move.old_zone_id and not move.foreign_names:
            # If the old names fail, a resolver rule may override the VPC's zones. Only a probe can show that.
            # It cannot show whether the stack's own zone stays, because it lies beside that zone.
            with suppress(Refused, Retryable):
                if not _can_resolve(stack.services, domain):
                    problem = _probe_target_zone(stack.services, move, min(state.addresses)) and problem
    except (Refused, Retryable) as reason:
        if get_error_code(reason) in THROTTLING_CODES:
            raise Refused(
                f"the move to the zone {target_id} could not be checked ({reason.problem.text})",
                RETRY_LATER_REMEDY,
            ) from reason
        return (
            f"it is unknown whether the VPC uses the zone {target_id} ({reason.problem.text}),"
            f" so check that {domain} still resolves there"
        )

    if problem and move.old_zone_id:
        raise Refused.from_problem(problem)
    return str(problem or hosted_zone_move.format_association_warning(move))


def _observe_move(stack: ManagedStack, state: State, previous_id: str, target_id: str) -> ZoneMove:
    """Read the zones that decide whether the move can work. Raise Refused if AWS does not answer.

    ``previous_id`` is the previous value of ``HostedZoneId``, which is empty for the stack's own zone.
    """
    services = stack.services
    stack_id = stack.stored_settings.stack_id
    domain = stack.settings.domain
    if not (vpc := services.stacks.describe(stack_id).parameters.get("VpcId")):
        raise Refused("the stack has no parameter VpcId", remedy="")

    vpc_zones = tuple(services.list_vpc_zones(vpc, stack_id.split(":")[3]))
    move = ZoneMove(
        domain, ZoneSummary(target_id, services.open_hosted_zone(target_id).read_name()), vpc_zones
    )

    # The stored state names no zone if it was rebuilt, or if CloudFormation writes the records.
    old_ids = [
        previous_id,
        *(member.zone for member in state.dns_names),
        *(zone.id for zone in vpc_zones if zone.name == domain),
    ]
    old_id = next(filter(None, old_ids), "")
    records = _list_records_if_zone_exists(services.open_hosted_zone(old_id), domain) if old_id else None
    if records is None:
        return move
    if previous_id or old_id == target_id:  # The stack cannot delete its zone while the names are in it.
        return replace(move, old_zone_id=old_id)

    members = [MemberNames(old_id, domain, managed.name, "", "") for managed in state.members]
    foreign_names = hosted_zone_move.list_foreign_names(
        records, [*members, *state.dns_names], tls=stack.settings.tls_settings is not None
    )
    return replace(move, old_zone_id=old_id, own_zone_id=old_id, foreign_names=tuple(foreign_names))


def _list_records_if_zone_exists(zone: HostedZone, domain: str) -> list[DnsRecord] | None:
    try:
        return zone.list_records(domain)
    except Refused as error:
        if get_error_code(error) == ZONE_NOT_FOUND_CODE:
            return None
        raise


def _probe_target_zone(services: Services, move: ZoneMove, address: str) -> Problem | None:
    """Write a temporary record into the target zone, and return a problem if the VPC certainly does not resolve it.

    Its name is new each time, because resolvers cache a miss. Raises Refused or Retryable if the result is unknown.
    """
    if not (name := hosted_zone_move.choose_probe_name(move, PROBE_LABEL_PREFIX + token_hex(4))):
        raise Refused("the stack's own zone has the same name, so no lookup can test it", remedy="")
    logger.info("%scheck the zone: %s", PLAN_LOG_PREFIX, Wait("probe", f"Route 53 is publishing {name}"))
    zone = services.open_hosted_zone(move.target.id)
    clock = services.clock
    record = {"Name": name, "Type": "A", "TTL": DNS_TTL_SECONDS, "ResourceRecords": [{"Value": address}]}
    change_id = retry_until_permitted(services, lambda: zone.change_records([record]), Refused)

    def check_in_sync() -> None:
        if not retry_until_permitted(services, lambda: zone.is_in_sync(change_id), Refused):
            raise Retryable(f"Route 53 has not published {name} yet", RETRY_LATER_REMEDY)

    try:
        call_with_retries(
            check_in_sync, (Retryable,), PROPAGATION_TIMEOUT_SECONDS, PROBE_INTERVAL_SECONDS, clock
        )
        for _ in range(PROBE_LOOKUPS):
            if _can_resolve(services, name):
                return None
            if not _can_resolve(services, move.domain):
                raise Refused("the VPC has resolved neither a new record in it nor the old names", remedy="")
            clock.sleep(PROBE_INTERVAL_SECONDS)
        return hosted_zone_move.build_unused_zone_problem(move)
    finally:
        try:
            retry_until_permitted(services, lambda: zone.change_records(deletions=[record]), Refused)
        except Refused as reason:
            logger.warning("the record %s is left in the zone %s: %s", name, move.target, reason)


def _can_resolve(services: Services, name: str) -> bool:
    """Return whether the VPC resolves a name. Retry a failed invocation of the proxy function."""
    return retry_until_permitted(services, lambda: services.proxy.can_resolve(name), Refused)
