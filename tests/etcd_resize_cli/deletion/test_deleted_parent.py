"""Test that the name of a deleted parent leads to the snapshots of its nested clusters."""

from __future__ import annotations

import re
import shlex
from datetime import UTC, datetime

import pytest

from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import Document, build_error
from tests.support.account.services.stacks import STACK_TYPE, ResourceRecord, StackRecord
from tests.support.account.services.vpc import NETWORK_PARAMETERS

LIST_SNAPSHOTS = "etcd-resize snapshot --list --stack Platform"
CLUSTER = "Platform-Etcd-ABCDEF"
SNAPSHOT_KEY = "etcd/snapshots/last-20270101T120000Z-r7-etcd-1.db"
PARENT_TEMPLATE = {"Resources": {"Etcd": {"Type": STACK_TYPE}}}
DELETED_NETWORK = {
    "VpcId": "vpc-dead",
    "SubnetIds": "subnet-dead",
    "RouteTableIds": "rtb-dead",
    "ClientSecurityGroupId": "sg-dead",
    "ClientCidr": "10.0.0.0/20",
}
THROTTLED = build_error("Throttling")


def add_deleted_stack(
    account: FakeAccount, name: str = "Platform", parent: StackRecord | None = None, year: int = 2026
) -> StackRecord:
    """Add a deleted stack that is no cluster, but has the parameter ClusterSize, like the parent in the manual."""
    details: Document = {"CreationTime": datetime(year, 1, 1, tzinfo=UTC)}
    if parent:
        details |= {"ParentId": parent.id, "RootId": parent.details.get("RootId", parent.id)}

    return account.cloudformation.add_stack(
        name, "DELETE_COMPLETE", parameters={"ClusterSize": "3"}, template=PARENT_TEMPLATE, details=details
    )


def add_deleted_cluster(
    account: FakeAccount, parent: StackRecord, name: str = CLUSTER, **parameters: str
) -> str:
    """Add a deleted cluster with one member to a parent, and return the URI of its last snapshot."""
    bucket = f"{name.lower()}-snapshots-abc"
    cluster = account.cloudformation.add_stack(
        name,
        "DELETE_COMPLETE",
        parameters={"ClusterSize": "1", **parameters},
        outputs={"SnapshotsBucket": bucket},
        details={"ParentId": parent.id, "RootId": parent.details.get("RootId", parent.id)},
    )
    add_deleted_stack(account, f"{name}-Member1-ABCDEF", cluster)

    account.s3.add_object(bucket, SNAPSHOT_KEY, b"data")
    return f"s3://{bucket}/{SNAPSHOT_KEY}"


def read_restore_command(account: FakeAccount) -> str:
    """Return the last line of the notes that accompany the parent's list of snapshots."""
    terminal = account.run(LIST_SNAPSHOTS)
    terminal.check_exit_status()
    return terminal.stderr.splitlines()[-1]


@pytest.mark.parametrize("depth", [1, 2, 3])
def test_parent_leads_to_the_last_snapshot_of_its_cluster(account: FakeAccount, depth: int) -> None:
    parent = add_deleted_stack(account)
    add_deleted_stack(account, "Platform-Cache-ABCDEF", parent)
    for level in range(1, depth):
        parent = add_deleted_stack(account, f"Platform-Level{level}-ABCDEF", parent)
    snapshot = add_deleted_cluster(account, parent)

    terminal = account.run(LIST_SNAPSHOTS)

    assert (terminal.exit_status, terminal.stdout.split()[-1]) == (0, snapshot)
    assert f"\n  RestoreFrom={snapshot}\n" in terminal.stderr


def test_cluster_with_members_is_found_without_its_template(account: FakeAccount) -> None:
    snapshot = add_deleted_cluster(account, add_deleted_stack(account))
    account.responses = dict.fromkeys(
        ("get_template", "get_template_summary"), build_error("ValidationError")
    )

    assert account.run(LIST_SNAPSHOTS).stdout.split()[-1] == snapshot


def test_printed_restore_needs_neither_the_deleted_network_nor_the_name_of_the_parent(
    account: FakeAccount,
) -> None:
    snapshot = add_deleted_cluster(account, add_deleted_stack(account), **DELETED_NETWORK)
    restore = read_restore_command(account)
    account.responses["get_object"] = build_error("AccessDenied", status=403)

    account.run(f"{restore} --yes").check_exit_status()

    assert shlex.split(restore) == ["etcd-resize", "--stack", CLUSTER, "restore", snapshot, "ClusterSize=1"]
    assert account.cloudformation.find_stack("Platform") is None
    assert account.cloudformation.find_stack(CLUSTER).parameters.items() >= NETWORK_PARAMETERS.items()


@pytest.mark.parametrize(
    ("name", "value", "groups", "is_kept"),
    [
        ("RouteTableIds", "rtb-main", [], True),
        ("RouteTableIds", "rtb-main,rtb-dead", [], False),
        ("ClientSecurityGroupId", "sg-1", [{"GroupId": "sg-1"}], True),
        ("ClientSecurityGroupId", "sg-1", [], False),
        ("HostedZoneId", "ZDEAD", [], False),
    ],
)
def test_printed_restore_keeps_the_part_of_the_network_that_exists(
    account: FakeAccount, name: str, value: str, groups: list[Document], *, is_kept: bool
) -> None:
    add_deleted_cluster(account, add_deleted_stack(account), **NETWORK_PARAMETERS, **{name: value})
    account.responses["describe_security_groups"] = {"SecurityGroups": groups}

    words = shlex.split(read_restore_command(account))

    assert {"VpcId=vpc-1", "SubnetIds=subnet-a,subnet-b,subnet-c"} <= set(words)
    assert (f"{name}={value}" in words) == is_kept


def test_network_that_cannot_be_read_does_not_count_as_deleted(account: FakeAccount) -> None:
    add_deleted_cluster(account, add_deleted_stack(account), **NETWORK_PARAMETERS)
    account.responses["describe_subnets"] = THROTTLED

    terminal = account.run(LIST_SNAPSHOTS)

    assert "It is unknown whether the network" in terminal.stderr
    assert "VpcId=vpc-1" in terminal.stderr


@pytest.mark.parametrize("command", [LIST_SNAPSHOTS, "etcd-resize logs etcd-1 --saved --stack Platform"])
def test_user_chooses_among_several_clusters(account: FakeAccount, command: str) -> None:
    parent = add_deleted_stack(account)
    names = [f"Platform-Etcd{number}-ABCDEF" for number in range(7)]
    for name in names:
        add_deleted_cluster(account, parent, name)

    terminal = account.run(command)

    assert terminal.stdout == ""
    assert f"Set --stack to one of them: {', '.join(names)}" in terminal.error


def test_cluster_whose_bucket_cannot_be_listed_does_not_leave_its_sibling_as_the_only_one(
    account: FakeAccount,
) -> None:
    parent = add_deleted_stack(account)
    add_deleted_cluster(account, parent)
    add_deleted_cluster(account, parent, "Platform-Events-ABCDEF")

    def fail_for_second_cluster(operation: str, request: Document) -> None:
        if operation == "list_objects_v2" and "events" in request["Bucket"]:
            account.responses[operation] = THROTTLED

    account.before_call = fail_for_second_cluster

    assert f"{CLUSTER}, Platform-Events-ABCDEF" in account.run(LIST_SNAPSHOTS).error


def test_newest_parent_with_snapshots_is_listed_and_the_older_one_is_named(account: FakeAccount) -> None:
    older = add_deleted_cluster(account, add_deleted_stack(account, year=2024), "Platform-Etcd-OLDER")
    newer = add_deleted_cluster(account, add_deleted_stack(account, year=2025))
    add_deleted_stack(account, year=2026)

    terminal = account.run(LIST_SNAPSHOTS)

    assert terminal.stdout.split()[-1] == newer
    assert f"The newest is:\n  {older}" in terminal.stderr


def test_parent_that_was_deployed_again_names_the_snapshot_of_its_deleted_cluster(
    account: FakeAccount,
) -> None:
    snapshot = add_deleted_cluster(account, add_deleted_stack(account))
    empty = account.cloudformation.add_stack("Platform-Etcd-EMPTY", parameters={"ClusterSize": "1"})
    resources = {"Etcd": ResourceRecord(STACK_TYPE, empty.id)}
    account.cloudformation.add_stack("Platform", template=PARENT_TEMPLATE, resources=resources)

    terminal = account.run(LIST_SNAPSHOTS)

    assert terminal.stdout == ""
    assert f"The newest is:\n  {snapshot}" in terminal.stderr
    assert "set --stack to the nested stack: Platform-Etcd-EMPTY" in terminal.error


@pytest.mark.parametrize(
    "subcommand",
    [
        "status",
        "delete",
        "why",
        "logs",
        "snapshot",
        "resize 3",
        "repair",
        "connect",
        "restore s3://b/k --prefix /a/",
    ],
)
def test_missing_parent_names_its_cluster_and_advises_no_empty_one(
    account: FakeAccount, subcommand: str
) -> None:
    snapshot = add_deleted_cluster(account, add_deleted_stack(account))

    error = account.run(f"etcd-resize {subcommand} --stack Platform").error

    assert CLUSTER in error
    assert "deploy" not in error
    (advice,) = re.findall(r"etcd-resize [^.]*snapshot --list", error)
    assert account.run(advice).stdout.split()[-1] == snapshot


@pytest.mark.parametrize("operation", ["list_stacks", "get_template"])
@pytest.mark.parametrize("failure", [THROTTLED, build_error("AccessDenied", status=403)])
def test_failed_lookup_advises_no_empty_cluster(
    account: FakeAccount, operation: str, failure: Exception
) -> None:
    add_deleted_stack(account, "Platform-Etcd-FAILED", add_deleted_stack(account))
    account.responses[operation] = failure

    error = account.run(LIST_SNAPSHOTS).error

    assert "It is unknown whether a deleted stack of this name has left snapshots" in error
    assert "deploy" not in error


def test_new_cluster_with_the_name_of_the_parent_warns_that_it_lacks_the_data(account: FakeAccount) -> None:
    snapshot = add_deleted_cluster(account, add_deleted_stack(account))

    terminal = account.run("etcd-resize deploy --yes --stack Platform")

    assert f"The newest is:\n  {snapshot}" in terminal.output
