"""Test what ``restore`` and ``repair`` say about Patroni and about logins, before they ask and at their end."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from etcd_resize.model.recovery_preview import LeaseSummary
from etcd_resize.model.serialization import from_dict
from etcd_resize_cli.repair.client_advice import describe_client_steps, describe_remaining_client_steps
from tests.support import patroni_operator as operator

Describe = Callable[..., Iterator[str]]
NOTHING = LeaseSummary(is_patroni_list_complete=True, auth_enabled=False)
PREFIXES = "/service/orders/", "/service/shards/1/"
PAUSED = replace(NOTHING, patroni_prefixes=PREFIXES, paused_prefixes=PREFIXES)

pytestmark = pytest.mark.parametrize("describe", [describe_client_steps, describe_remaining_client_steps])


def test_nothing_is_said_without_patroni_and_users(describe: Describe) -> None:
    assert not list(describe(NOTHING))


def test_paused_clusters_are_named_with_the_command_that_resumes_them(describe: Describe) -> None:
    text = "\n".join(describe(PAUSED))
    assert "Run patronictl resume orders, and the same for shards --group 1." in text
    assert "Restart" not in text
    assert "remove" not in text


def test_clients_with_passwords_must_be_restarted(describe: Describe) -> None:
    text = "\n".join(describe(replace(PAUSED, auth_enabled=True, password_users=("orders", "root"))))
    assert "Restart every client that logs in with a password (users: orders, root)" in text
    assert "Restart Patroni only as part of the steps" in text
    assert next(describe(NOTHING, had_users=True)).startswith("Restart every client")


def test_summary_of_release_0_6_requires_the_order_and_leaves_the_rest_unknown(describe: Describe) -> None:
    scopes = [f"/service/db{number}/" for number in range(10, 35)]
    text = "\n".join(describe(from_dict(LeaseSummary, {"revoked": 1, "patroni": scopes})))
    assert "/service/db29/ and 5 more" in text
    assert "patronictl remove db10, and the same for db11," in text
    assert "db34." in text
    assert "For any other Patroni cluster" in text
    assert "If etcd has users, restart every client" in text


def test_data_that_was_not_read_may_have_patroni_and_users(describe: Describe) -> None:
    logins, patroni = describe(None)
    assert logins.startswith("If etcd has users")
    assert "docs/incidents/patroni-recovery.md#the-safe-order is required" in patroni


def test_printed_steps_are_those_that_the_tested_operator_follows_in_the_same_order(
    describe: Describe,
) -> None:
    remaining = "\n".join(describe(PAUSED))
    assert "patronictl restart" not in remaining
    for phrase in (
        "pg_stat_replication",
        "Stop Patroni on every node",
        operator.STOP_POSTGRESQL,
        f"{operator.READ_CONTROL_DATA} on every node",
        *operator.TIMELINE_FIELDS,
        operator.STATE_FIELD,
        *operator.REPLICA_STATES,
        *operator.LOCATION_FIELDS,
        "Do not continue if a node cannot be read",
        operator.TIME_FIELD,
        "on the chosen node only",
        operator.RESUME,
        operator.FAILOVER.replace(" orders", ""),
        "as Leader, start Patroni on the other nodes",
    ):
        assert phrase in remaining
        remaining = remaining.partition(phrase)[2]
