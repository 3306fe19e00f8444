"""Delete all DNS records of some members. The function ``NetworkProvider`` loads this module without the layer."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_resize.aws import get_error_code
from etcd_resize.aws.queries import ZONE_NOT_FOUND_CODE
from etcd_resize.aws.route53 import HostedZone
from etcd_resize.errors import Refused
from etcd_resize.model.dns import MemberNames
from etcd_resize.planning.network.dns import find_member_records


def delete_member_records(zone: HostedZone, members: Sequence[MemberNames], *, tls: bool) -> None:
    """Delete the records that these members of one domain still have. Raise Refused if Route 53 fails."""
    try:
        existing = zone.list_records(members[0].domain) if members else []
    except Refused as error:
        if get_error_code(error) == ZONE_NOT_FOUND_CODE:
            return
        raise
    if records := find_member_records(members, existing, tls=tls):
        zone.change_records(deletions=records)
