"""Test that the comparison of DNS records with the voters reports each kind of wrong record."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from etcd_resize.model.dns import DnsRecord, MemberNames
from etcd_resize.model.membership import Member
from etcd_resize.planning.network.dns import build_dns_records
from playground.faults.names import NameCheck, compare_records_with_voters

DOMAIN = "f1.internal"


def build_voter(number: int, address: str) -> Member:
    return Member(number, f"f1-{number}", (f"https://{address}:2380",), (f"https://{address}:2379",))


def build_records(number: int, address: str, marker: str = "blue") -> list[DnsRecord]:
    return build_dns_records(MemberNames("Z1", DOMAIN, f"f1-{number}", marker, address), tls=True)


VOTERS = (build_voter(1, "10.0.0.1"), build_voter(2, "10.0.0.2"))
RECORDS = (*build_records(1, "10.0.0.1"), *build_records(2, "10.0.0.2"))


def list_failed_checks(
    records: Sequence[DnsRecord], voters: Sequence[Member] = VOTERS, size: int = 2
) -> list[NameCheck]:
    declared_names = [f"f1-{number}" for number in range(1, size + 1)]
    violations = compare_records_with_voters(records, voters, declared_names, DOMAIN, tls=True)
    return [check for check, _ in violations]


def test_records_of_exactly_the_voters_pass() -> None:
    assert list_failed_checks(RECORDS) == []


@pytest.mark.parametrize("missing", range(len(RECORDS)))
def test_each_missing_record_is_reported(missing: int) -> None:
    assert list_failed_checks([*RECORDS[:missing], *RECORDS[missing + 1 :]]) == [NameCheck.VOTERS_PUBLISHED]


@pytest.mark.parametrize("record", build_records(3, "10.0.0.3"))
def test_each_record_of_a_member_that_has_left_is_reported(record: DnsRecord) -> None:
    assert list_failed_checks([*RECORDS, record]) == [NameCheck.NO_STALE_RECORDS]


def test_vacant_member_keeps_only_its_own_name() -> None:
    own_name, cluster_name, *_ = build_records(3, "10.0.0.3")
    assert list_failed_checks([*RECORDS, own_name], size=3) == []
    assert list_failed_checks([*RECORDS, own_name, cluster_name], size=3) == [NameCheck.NO_STALE_RECORDS]


def test_name_leads_to_a_successor_only_while_it_votes() -> None:
    records = [*RECORDS, *build_records(2, "10.0.0.9", "green")]
    assert list_failed_checks(records, [*VOTERS, build_voter(2, "10.0.0.9")]) == []
    assert list_failed_checks(records) == [NameCheck.NO_STALE_RECORDS] * 2
