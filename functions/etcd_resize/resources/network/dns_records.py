"""Handle ``Custom::EtcdNames``, which owns the DNS records of one member."""

from __future__ import annotations

from etcd_resize.aws.route53 import HostedZone
from etcd_resize.engine.dns.removal import delete_member_records
from etcd_resize.model.dns import MemberNames
from etcd_resize.planning.network.dns import build_dns_records, select_names_to_delete
from etcd_resize.resources.network import Event, ResourceResponse
from etcd_resize.resources.network.aws_calls import read_states, retry_while_refused


def handle_dns_records_resource(request: Event) -> ResourceResponse:
    """Write the Route 53 records of one member, or delete them on Delete.

    This handles ``Custom::EtcdNames``. With ``PublishWhen: voting``, it writes nothing, because
    ``Custom::EtcdCluster`` publishes the records. The physical ID is the same in both cases. Otherwise, a change of
    that property would delete the records in its cleanup. With ``voting``, a Delete spares the records of a member
    that may still vote, and also leaves them if the stored state cannot be read.

    The change is retried, because Route 53 refuses concurrent changes of a zone. CloudFormation's own record resources
    may give up in that situation.
    """
    properties = request["ResourceProperties"]
    member = MemberNames(
        *(properties[key] for key in ("HostedZoneId", "Domain", "Name", "Marker", "Address"))
    )
    zone = HostedZone(member.zone)
    tls = properties["Tls"] == "on"
    follows_votes = properties.get("PublishWhen") == "voting"
    if request["RequestType"] == "Delete":
        members = select_names_to_delete(member, retry_while_refused(read_states) if follows_votes else ())
        retry_while_refused(lambda: delete_member_records(zone, members, tls=tls))
    elif not follows_votes:
        retry_while_refused(lambda: zone.change_records(build_dns_records(member, tls=tls)))
    return ResourceResponse(f"{member.zone}/{member.domain}/{member.name}-{member.marker}")
