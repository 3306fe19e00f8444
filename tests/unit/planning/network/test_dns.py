"""Test the desired DNS records on generated hosted zones."""

from __future__ import annotations

import random
from dataclasses import replace
from itertools import product

from etcd_resize.model.dns import MemberNames, get_record_key, get_record_values
from etcd_resize.planning.network.dns import build_dns_records, plan_record_changes

DOMAIN = "etcd.internal"
NAMES = ("etcd-1", "etcd-2", "etcd-3")
MEMBERS = [
    MemberNames("Z1", DOMAIN, name, marker, f"10.0.0.{number}")
    for number, (name, marker) in enumerate(product(NAMES, ("blue", "green")), 1)
]
FOREIGN_RECORDS = build_dns_records(MemberNames("Z1", DOMAIN, "more", "blue", "10.9.0.1"), tls=True)


def test_changes_converge_touch_only_own_records_and_empty_no_needed_name() -> None:
    generator = random.Random(84)  # noqa: S311 - The cases must be reproducible.
    for _ in range(500):
        foreign = FOREIGN_RECORDS if generator.random() < 0.3 else []
        own = [
            record
            for member in MEMBERS
            for record in build_dns_records(
                replace(member, address="10.0.0.250") if generator.random() < 0.2 else member, tls=True
            )
            if generator.random() < 0.7
        ]
        addresses = {member.address for member in MEMBERS if generator.random() < 0.3}
        staying_names = NAMES[: generator.randint(1, 3)]
        changes = plan_record_changes(MEMBERS, [*foreign, *own], addresses, staying_names, tls=True)
        kept = (record for record in (*foreign, *own) if record not in changes.obsolete)
        after = {get_record_key(record): record for record in (*kept, *changes.missing, *changes.wrong)}

        assert all(record in after.values() for record in foreign)
        needed_names = {DOMAIN, *(f"{name}.{DOMAIN}" for name in staying_names)}
        assert needed_names & {record["Name"] for record in own} <= {name for name, _, _ in after}
        if addresses:
            published = {get_record_values(after[key])[0] for key in after if key[0] == DOMAIN}
            assert published - {"10.9.0.1"} == addresses
        repeated = plan_record_changes(MEMBERS, after.values(), addresses, staying_names, tls=True)
        assert (repeated.missing, repeated.wrong, repeated.obsolete) == ((), (), ())


def test_records_in_the_spelling_of_route_53_are_correct() -> None:
    member = replace(MEMBERS[0], name="Orders-1")
    listed = [
        {
            **record,
            "Name": f"{record['Name'].lower()}.",
            "ResourceRecords": [{"Value": get_record_values(record)[0]}],
        }
        for record in build_dns_records(member, tls=True)
    ]
    assert len(plan_record_changes([member], listed, {member.address}, [], tls=True).correct) == 4
