"""Probe and check Route 53, and the cluster's DNS names."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import Any

from botocore.exceptions import WaiterError

from etcd_resize.aws.queries import build_change_batch, list_domain_records
from etcd_resize.planning.network.dns import NEGATIVE_TTL_SECONDS, PROPAGATION_SECONDS
from scripts.aws_trial.checks import CheckResult, measure_change_durations
from scripts.aws_trial.context import TRIAL_DIR, TrialContext
from scripts.aws_trial.observations import TrialObservations
from scripts.aws_trial.resources import OTHER_VPC_STACK_NAME

RECORDS_PER_MEMBER = 4
"""Each member has two A records and two SRV records."""


def probe_dns_rewrite(route53: Any, zone: str, domain: str) -> tuple[int, float | None]:
    """Write the members' DNS records again without changing them, as a withdrawal does for the members that stay.

    Return the number of these records, and the seconds until the change was in sync, or None if it stayed pending.
    """
    records = [record for record in list_domain_records(route53, zone, domain) if "SetIdentifier" in record]
    if not records:
        return 0, None
    change = route53.change_resource_record_sets(
        HostedZoneId=zone, ChangeBatch=build_change_batch(records, ())
    )
    started_at = time.monotonic()
    with suppress(WaiterError):
        route53.get_waiter("resource_record_sets_changed").wait(
            Id=change["ChangeInfo"]["Id"], WaiterConfig={"Delay": 2, "MaxAttempts": 150}
        )
        return len(records), time.monotonic() - started_at
    return len(records), None


def probe_manual_zone_association(trial: TrialContext) -> None:
    """Associate another VPC with the cluster's hosted zone, update the zone, and record whether the VPC stays."""
    trial.account.create_stack(OTHER_VPC_STACK_NAME, TRIAL_DIR / "other_vpc.yaml", {})
    route53, vpc_id = (
        trial.account.client("route53"),
        trial.account.get_outputs(OTHER_VPC_STACK_NAME)["VpcId"],
    )
    zone = trial.account.get_outputs(trial.cluster_name)["HostedZoneId"]
    route53.associate_vpc_with_hosted_zone(
        HostedZoneId=zone, VPC={"VPCRegion": trial.account.region, "VPCId": vpc_id}
    )
    trial.run_command("deploy", "--tag", "purpose=trial")  # A new tag updates the hosted zone.
    associated = {vpc["VPCId"] for vpc in route53.get_hosted_zone(Id=zone)["VPCs"]}
    trial.facts.keeps_zone_association = vpc_id in associated


def check_dns_changes_succeeded(facts: TrialObservations) -> CheckResult | None:
    """Check that no change to a member's DNS records failed, and report how long the slowest change took."""
    dns_events = [event for event in facts.events if event.resource_type == "Custom::EtcdNames"]
    refused = {event.reason for event in dns_events if event.status.endswith("_FAILED")}
    durations = measure_change_durations(facts, {"Custom::EtcdNames"})
    details = f"{len(durations)} changes, the longest took {max(durations, default=0.0):.0f} s"
    return (not refused, "; ".join(sorted(refused)) or details) if dns_events else None


def check_zone_association_survives(facts: TrialObservations) -> CheckResult | None:
    if facts.keeps_zone_association is None:
        return None
    return (
        facts.keeps_zone_association,
        f"the association {'stayed' if facts.keeps_zone_association else 'is gone'}",
    )


def check_dns_change_propagates_in_time(facts: TrialObservations) -> CheckResult | None:
    if facts.dns_rewrite is None:
        return None
    count, seconds = facts.dns_rewrite
    duration = "the change stayed pending" if seconds is None else f"the change took {seconds:.0f} s"
    held = count == RECORDS_PER_MEMBER and seconds is not None and seconds <= PROPAGATION_SECONDS
    return held, f"one member has {count} records, and {duration}"


def check_negative_ttl_is_lowered(facts: TrialObservations) -> CheckResult | None:
    if facts.soa_ttls is None:
        return None
    return facts.soa_ttls == [NEGATIVE_TTL_SECONDS], f"the TTLs are {facts.soa_ttls}"


def check_dns_names_still_work(facts: TrialObservations) -> CheckResult | None:
    if facts.keys_found_by_name is None:
        return None
    return (
        facts.keys_found_by_name == facts.keys_found,
        f"it found {facts.keys_found_by_name} of {facts.keys_found} keys",
    )
