"""Handle ``Custom::EtcdZone``, which delays the deletion of a hosted zone until its records are gone."""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial

from etcd_resize.aws import call_with_retries
from etcd_resize.aws.route53 import HostedZone, ZoneNotEmpty
from etcd_resize.engine.dns.removal import delete_member_records
from etcd_resize.errors import DENIAL_REMEDY, Forbidden, Refused
from etcd_resize.planning.network.dns import (
    NEGATIVE_TTL_SECONDS,
    list_names_of_possible_voters,
    list_released_names,
)
from etcd_resize.resources.network import Event, ResourceResponse
from etcd_resize.resources.network.aws_calls import PAUSE_SECONDS, read_states, retry_while_refused

NEGATIVE_TTL_TIMEOUT_SECONDS = 15.0
"""How long a change of the SOA record is retried. The members wait for it, and an older boundary always denies it."""

logger = logging.getLogger(__name__)


class ZoneDeletionBlocked(Forbidden):
    """A denial has left records in the stack's hosted zone, whose deletion will fail without naming that cause."""


def handle_zone_deletion_guard_resource(request: Event) -> ResourceResponse:
    """Delay the deletion of a Route 53 hosted zone until its records are gone or a timeout expires.

    This handles ``Custom::EtcdZone``, whose physical ID is the ID of the hosted zone. Create and Update return that
    ID. If the stack has created the zone, they also shorten the time for which resolvers cache a missing name.

    After a change of ``Domain``, CloudFormation deletes the old zone while the members' stacks are still deleting
    their records in it. CloudFormation tries only three times. A leftover zone prevents its name from being used in
    the VPC again.
    """
    if request["RequestType"] != "Delete":
        properties = request["ResourceProperties"]
        if properties.get("Owner") == "stack":
            limit_negative_ttl(properties["HostedZoneId"])
        return ResourceResponse(properties["HostedZoneId"])

    zone = request["PhysicalResourceId"]
    with suppress(Refused):
        if any(names.zone == zone for names in list_names_of_possible_voters(read_states())):
            return ResourceResponse(zone)  # The deletion of the cluster was refused, so the records stay.

    try:
        retry_while_refused(HostedZone(zone).check_empty)
    except Refused as reason:  # CloudFormation deletes the zone next, or reports why it cannot.
        logger.warning("the hosted zone %s may still have DNS records: %s", zone, reason)
        _delete_leftover_records(zone, has_records=isinstance(reason, ZoneNotEmpty))
    return ResourceResponse(zone)


def _delete_leftover_records(zone: str, *, has_records: bool) -> None:
    """Try once more to delete the records that the members' stacks should have deleted.

    Raises ZoneDeletionBlocked after a denial, unless the zone may be empty.
    """
    names = []
    try:
        names = list_released_names(read_states(), zone)
        for tls in (True, False):  # The names of the SRV records depend on a setting that the event lacks.
            delete_member_records(HostedZone(zone), names, tls=tls)
    except Refused as reason:
        if isinstance(reason, Forbidden) and (has_records or names):
            raise ZoneDeletionBlocked(reason.problem.text, DENIAL_REMEDY) from reason
        logger.warning("%s", reason)


def limit_negative_ttl(zone_id: str) -> None:
    """Make resolvers forget a missing name of the stack's own zone quickly. A failure is only logged."""
    limit = partial(HostedZone(zone_id).limit_negative_ttl, NEGATIVE_TTL_SECONDS)
    try:
        call_with_retries(limit, (Refused,), NEGATIVE_TTL_TIMEOUT_SECONDS, PAUSE_SECONDS)
    except Refused as reason:
        logger.warning("resolvers may cache a missing name for 15 minutes: %s", reason)
