"""Test ``etcd-resize purge`` on a fake account."""

from __future__ import annotations

import base64
import copy
import gc
import gzip
import re
import tracemalloc
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path

import pytest

from etcd_resize_cli.deletion.purge.facts import Key, PurgeObservation, PurgeRequest
from etcd_resize_cli.deletion.purge.plan import plan_purge
from tests.support.account.deleted_stacks import (
    LAST_SNAPSHOT,
    WRITTEN_AT,
    BucketRecord,
    KeyRecord,
    Leftovers,
    PurgeableAccount,
    VersionRecord,
)
from tests.support.account.late_answers import confirm_late, read_late_refusal
from tests.support.account.services import ACCESS_DENIED, ACCOUNT_ID, REGION, Document, build_error
from tests.support.account.services.ec2 import InstanceRecord
from tests.support.account.services.stacks import ResourceRecord
from tests.support.account.stack_kinds import build_template_of_release
from tests.support.account.terminal import Terminal

PURGE = "etcd-resize purge --stack etcd --yes"
NEW_VERSION = VersionRecord(b"new", written_at=WRITTEN_AT + timedelta(seconds=1))


@pytest.fixture
def account() -> PurgeableAccount:
    return PurgeableAccount()


@pytest.fixture
def old(account: PurgeableAccount) -> Leftovers:
    return account.add_cluster()


def run_without_change(
    account: PurgeableAccount, line: str = PURGE, terminal: Terminal | None = None
) -> Terminal:
    before = copy.deepcopy((account.buckets, account.keys))
    terminal = account.run(line, terminal)
    assert (account.buckets, account.keys) == before, terminal.output
    return terminal


def check_only_key_stays(account: PurgeableAccount, old: Leftovers, reason: str) -> None:
    terminal = account.run(PURGE)
    assert old.bucket not in account.buckets
    assert account.keys[old.key].state == "Enabled"
    assert not account.keys[old.key].allows_deletion
    assert reason in terminal.stdout


def add_versions(bucket: BucketRecord, count: int) -> None:
    version = VersionRecord(b"x")
    bucket.versions |= {(f"etcd/snapshots/2026-{number}.db", "1"): version for number in range(count)}


# --- What is removed ---


@pytest.mark.parametrize(
    "status", ["CREATE_COMPLETE", "ROLLBACK_COMPLETE", "DELETE_IN_PROGRESS", "DELETE_FAILED"]
)
def test_only_the_leftovers_of_deleted_stacks_of_the_name_are_removed(
    account: PurgeableAccount, old: Leftovers, status: str
) -> None:
    account.add_cluster(RestoreFrom=f"s3://{old.bucket}/{LAST_SNAPSHOT}", SnapshotKeyArn=old.key_arn)
    others = [account.add_cluster("etcd", status), account.add_cluster("etcd-2"), account.add_cluster("Etcd")]

    terminal = account.run("etcd-resize purge")

    assert terminal.exit_status == 0, terminal.output
    assert [*account.buckets] == [other.bucket for other in others]
    assert account.list_usable_keys() == [other.key for other in others]
    assert f"The stack etcd exists, in {status}" in terminal.stdout
    assert not [other for other in others if other.bucket in terminal.output]
    assert {request["PendingWindowInDays"] for request in account.list_requests("schedule_key_deletion")} == {
        30
    }
    assert {request["ExpectedBucketOwner"] for request in account.list_requests("delete_objects")} == {
        ACCOUNT_ID
    }
    assert "nothing to remove" in run_without_change(account).stdout


def test_replaced_keys_are_removed_but_not_what_the_user_has_added_or_imported(
    account: PurgeableAccount, old: Leftovers
) -> None:
    for logical_id, key, status in (
        ("SnapshotKey", "repaired", "CREATE_COMPLETE"),
        ("SnapshotKey", "rolled-back", "CREATE_IN_PROGRESS"),
        ("CertificatesKey", "retained", "CREATE_COMPLETE"),
        ("SnapshotKey", "imported", "IMPORT_COMPLETE"),
        ("UsersKey", "added", "CREATE_COMPLETE"),
    ):
        old.stack.add_event(logical_id, ResourceRecord("AWS::KMS::Key", key, status))
        account.keys[key] = KeyRecord()
    old.stack.add_event("SnapshotKey", ResourceRecord("AWS::KMS::Key", "gone"))
    old.stack.add_event("SnapshotKey", ResourceRecord("AWS::KMS::Key", "", "CREATE_FAILED"))
    old.stack.add_event("UsersBucket", ResourceRecord("AWS::S3::Bucket", "added"))
    account.buckets["added"] = BucketRecord({"aws:cloudformation:stack-id": old.stack.id})

    assert account.run(PURGE).exit_status == 0
    assert account.list_usable_keys() == ["imported", "added"]
    assert [*account.buckets] == ["added"]


def test_bucket_and_key_that_a_custom_resource_has_looked_up_stay(
    account: PurgeableAccount, old: Leftovers
) -> None:
    old.stack.add_event("SnapshotKey", ResourceRecord("Custom::Lookup", "users-key"))
    old.stack.add_event("Snapshots", ResourceRecord("Custom::Lookup", "users-bucket"))
    account.keys["users-key"] = KeyRecord()
    account.buckets["users-bucket"] = BucketRecord({"aws:cloudformation:stack-id": old.stack.id})

    assert account.run(PURGE).exit_status == 0
    assert account.list_usable_keys() == ["users-key"]
    assert [*account.buckets] == ["users-bucket"]


def test_deleted_buckets_that_s3_still_lists_keep_no_key(account: PurgeableAccount, old: Leftovers) -> None:
    del account.buckets[old.bucket]
    names = [old.bucket, "etcd-snapshots-forgotten", "photos"]
    account.responses["list_buckets"] = {"Buckets": [{"Name": name} for name in names]}

    assert account.run(PURGE).exit_status == 0
    assert account.list_usable_keys() == []


def test_empty_bucket_of_a_failed_creation_is_removed(account: PurgeableAccount, old: Leftovers) -> None:
    account.buckets[old.bucket].versions.clear()
    assert account.run("etcd-resize purge").exit_status == 0
    assert not account.buckets


def test_key_of_a_creation_that_has_failed_before_its_bucket_is_removed(
    account: PurgeableAccount, old: Leftovers
) -> None:
    old.stack.events = [event for event in old.stack.events if event["LogicalResourceId"] == "SnapshotKey"]
    account.buckets.clear()
    assert account.run(PURGE).exit_status == 0
    assert account.list_usable_keys() == []


@pytest.mark.parametrize("release", ["0.2.0", "0.19.0", "0.20.0"])
def test_bucket_of_an_older_release_without_a_key_is_removed(
    account: PurgeableAccount, old: Leftovers, release: str
) -> None:
    old.stack.template = build_template_of_release(release)
    old.stack.events = [event for event in old.stack.events if event["LogicalResourceId"] != "SnapshotKey"]
    assert account.run(PURGE).exit_status == 0
    assert not account.buckets


def test_dry_run_lists_each_thing_and_each_last_snapshot(account: PurgeableAccount, old: Leftovers) -> None:
    hourly = "etcd/snapshots/20270101T130000Z-r8-etcd-1.db"
    account.buckets[old.bucket].versions["etcd/snapshots/20261231T130000Z-r6-etcd-1.db", "1"] = (
        VersionRecord()
    )
    account.buckets[old.bucket].versions[hourly, "1"] = NEW_VERSION

    terminal = run_without_change(account, f"{PURGE} --dry-run")

    assert terminal.exit_status == 0
    assert f"{LAST_SNAPSHOT}  2027-01-01 12:00:00 UTC  20 KiB" in terminal.stdout
    assert all(name in terminal.stdout for name in (old.bucket, old.key, hourly, "5 versions"))


def test_shared_buckets_stay_and_the_page_is_named(account: PurgeableAccount) -> None:
    old = account.add_cluster(SnapshotCopyBucket="copies")
    uploads = f"etcd-resize-{ACCOUNT_ID}-eu-west-1"
    account.buckets |= {"copies": BucketRecord(), uploads: BucketRecord()}

    assert "deleted-stack.md#remove-secrets-and-shared-resources" in account.run(PURGE).stdout
    assert old.bucket not in account.buckets
    assert {"copies", uploads} <= account.buckets.keys()


# --- What stays ---


@pytest.mark.parametrize(
    ("parameter", "format_value"),
    [
        ("RestoreFrom", lambda bucket: f"s3://{bucket}/{LAST_SNAPSHOT}"),
        ("ExistingTlsBucketKey", lambda bucket: f"{bucket}/etcd/ca"),
        ("SnapshotCopyBucket", str),
        ("Anything", lambda bucket: f"https://{bucket.upper()}.s3.amazonaws.com/a"),
        ("BaseUserData", lambda bucket: base64.encodebytes(f"{'#' * 70} s3://{bucket}/a".encode()).decode()),
        ("BaseUserData", lambda bucket: base64.b64encode(gzip.compress(bucket.encode() * 9)).decode()),
    ],
    ids=["uri", "path", "name", "url", "base64", "gzip"],
)
def test_bucket_that_a_parameter_names_stays_with_its_key(
    account: PurgeableAccount, old: Leftovers, parameter: str, format_value: Callable[[str], str]
) -> None:
    account.cloudformation.add_stack(
        "app", parameters={parameter: format_value(old.bucket)}, details={"ParentId": "parent"}
    )
    terminal = run_without_change(account)
    assert f"the stack app names it in its parameter {parameter}" in terminal.stdout
    assert f"the bucket {old.bucket} remains" in terminal.stdout
    assert terminal.exit_status == 0


@pytest.mark.parametrize("place", ["resource", "output", "parameter"])
def test_bucket_that_a_stack_has_imported_or_looked_up_stays(
    account: PurgeableAccount, old: Leftovers, place: str
) -> None:
    resolved = {"ParameterKey": "Data", "ParameterValue": "/ssm/name", "ResolvedValue": old.bucket}
    fields: Document = {
        "resource": {"resources": {"Data": ResourceRecord("AWS::S3::Bucket", old.bucket, "IMPORT_COMPLETE")}},
        "output": {"outputs": {"Data": old.bucket}},
        "parameter": {"details": {"Parameters": [resolved]}},
    }
    account.cloudformation.add_stack("app", **fields[place])
    assert f"its {place} Data" in run_without_change(account).stdout


@pytest.mark.parametrize(
    ("key", "reason"),
    [
        ("orders/stacks/borrower/state.json", "the state of the stack borrower"),
        ("etcd/stacks/etcd-2/settings.json", "the state of the stack etcd-2"),
        (f"{ACCOUNT_ID}/us-east-1/far/parameters.json", "bucket for copies"),
    ],
)
def test_bucket_with_the_data_of_another_stack_stays(
    account: PurgeableAccount, old: Leftovers, key: str, reason: str
) -> None:
    account.buckets[old.bucket].versions[key, "1"] = VersionRecord()
    assert reason in run_without_change(account).stdout


def test_bucket_with_object_lock_stays(account: PurgeableAccount, old: Leftovers) -> None:
    account.buckets[old.bucket].has_object_lock = True
    assert "Object Lock" in run_without_change(account).stdout


def test_bucket_with_the_tag_of_another_stack_stays(account: PurgeableAccount, old: Leftovers) -> None:
    account.buckets[old.bucket].tags = {"aws:cloudformation:stack-id": "another"}
    assert "another bucket with the same name" in run_without_change(account).stdout


@pytest.mark.parametrize(
    ("key", "days_later"),
    [
        ("etcd/snapshots/before-upgrade.db", 0),
        ("orders/pki/authority", 0),
        ("etcd/snapshots/20270301T130000Z-r8-etcd-1.db", 100),
    ],
)
def test_bucket_without_the_tag_goes_only_with_nothing_but_the_objects_of_its_stack(
    account: PurgeableAccount, old: Leftovers, key: str, days_later: int
) -> None:
    bucket = account.buckets[old.bucket]
    bucket.tags = {}
    bucket.versions[key, "1"] = VersionRecord(written_at=WRITTEN_AT + timedelta(days=days_later))

    assert "delete all versions of those objects" in run_without_change(account).stdout

    del bucket.versions[key, "1"]
    account.run(PURGE).check_exit_status()
    assert (account.buckets, account.list_usable_keys()) == ({}, [])


def test_warning_of_a_new_stack_holds_no_bucket_back(account: PurgeableAccount, old: Leftovers) -> None:
    new = account.add_cluster(status="CREATE_COMPLETE")
    new.stack.outputs["Warnings"] = f"the deleted stack etcd may have left data in the bucket {old.bucket}"

    account.run(PURGE).check_exit_status()

    assert [*account.buckets] == [new.bucket]


def test_advice_to_release_a_bucket_names_the_stack_that_holds_it(
    account: PurgeableAccount, old: Leftovers
) -> None:
    account.add_cluster("new", "CREATE_COMPLETE", RestoreFrom=f"s3://{old.bucket}/{LAST_SNAPSHOT}")

    output = run_without_change(account, f"{PURGE} --region {REGION}").stdout

    assert f"run etcd-resize --stack new --region {REGION} deploy RestoreFrom=\n" in output


@pytest.mark.parametrize("status", ["CREATE_IN_PROGRESS", "ROLLBACK_COMPLETE"])
def test_unfinished_restore_is_not_told_to_give_up_its_snapshot(
    account: PurgeableAccount, old: Leftovers, status: str
) -> None:
    account.add_cluster("new", status, RestoreFrom=f"s3://{old.bucket}/{LAST_SNAPSHOT}")

    output = run_without_change(account).stdout

    assert "may have the only copy" in output
    assert "deploy RestoreFrom=" not in output


def test_bucket_of_a_forgotten_stack_is_named_and_stays(account: PurgeableAccount, old: Leftovers) -> None:
    del account.cloudformation.stacks[old.stack.id]
    assert (
        f"the bucket {old.bucket}, because CloudFormation has no record" in run_without_change(account).stdout
    )


def test_key_without_a_record_stays() -> None:
    plan = plan_purge(PurgeObservation(PurgeRequest("etcd"), keys=(Key("unknown"),)))
    assert (plan.keys, len(plan.kept)) == ((), 1)


def test_leftovers_of_another_template_stay(account: PurgeableAccount, old: Leftovers) -> None:
    old.stack.template = {"Resources": {"Snapshots": {"Type": "AWS::S3::Bucket"}}}
    assert "project's template" in run_without_change(account).stdout


def test_parent_leads_to_the_name_of_its_nested_cluster(account: PurgeableAccount) -> None:
    parent = account.cloudformation.add_stack("etcd", "DELETE_COMPLETE", template={"Resources": {}})
    nested = account.add_cluster("etcd-Cluster-ABCDEF")
    summaries = [parent.describe(), nested.stack.describe() | {"ParentId": parent.id}]
    account.responses["list_stacks"] = {"StackSummaries": summaries}

    assert "set --stack to its name: etcd-Cluster-ABCDEF" in run_without_change(account).stdout
    account.run("etcd-resize purge --stack etcd-Cluster-ABCDEF --yes")
    assert not account.buckets


def test_stack_that_is_still_described_keeps_everything(account: PurgeableAccount, old: Leftovers) -> None:
    description = old.stack.describe() | {"StackStatus": "DELETE_IN_PROGRESS"}
    account.responses["describe_stacks"] = {"Stacks": [description]}
    assert "still shows its stack" in run_without_change(account).stdout


def test_instance_keeps_the_leftovers_of_its_own_stack_only(
    account: PurgeableAccount, old: Leftovers
) -> None:
    account.add_cluster()
    live = account.add_cluster(status="CREATE_COMPLETE")
    account.cloudformation.add_stack(live.member_stack_id)
    account.ec2.instances["i-left"] = InstanceRecord(stack_id=old.member_stack_id, state="stopped")
    account.ec2.instances["i-live"] = InstanceRecord(stack_id=live.member_stack_id)

    assert "the instance i-left" in account.run(PURGE).stdout
    assert [*account.buckets] == [old.bucket, live.bucket]
    assert account.list_usable_keys() == [old.key, live.key]


def test_instance_of_an_unknown_stack_keeps_everything_until_it_is_terminated(
    account: PurgeableAccount, old: Leftovers
) -> None:
    account.ec2.instances["i-left"] = InstanceRecord(stack_id=f"{old.member_stack_id}0")
    assert "the instance i-left" in run_without_change(account).stdout

    account.ec2.instances["i-left"].state = "terminated"
    account.run(PURGE)
    assert not account.buckets


@pytest.mark.parametrize("form", ["key", "key_arn"])
def test_key_that_a_parameter_names_stays(account: PurgeableAccount, old: Leftovers, form: str) -> None:
    account.cloudformation.add_stack("app", parameters={"SnapshotKeyArn": getattr(old, form)})
    check_only_key_stays(account, old, "its parameter SnapshotKeyArn")


def test_key_with_an_alias_stays(account: PurgeableAccount, old: Leftovers) -> None:
    account.keys[old.key].aliases = ("alias/shared",)
    check_only_key_stays(account, old, "alias/shared")


def test_default_key_of_any_bucket_stays(account: PurgeableAccount, old: Leftovers) -> None:
    account.buckets["photos"] = BucketRecord(default_key=old.key)
    check_only_key_stays(account, old, "the bucket photos is encrypted with it")


@pytest.mark.parametrize("name", ["other-snapshots-1a2b3c4d5e6f", "shortened", "copies"])
def test_key_of_an_older_snapshot_in_a_remaining_bucket_stays(
    account: PurgeableAccount, old: Leftovers, name: str
) -> None:
    account.cloudformation.add_stack("other", parameters={"SnapshotCopyBucket": "copies"})
    tags = {"aws:cloudformation:logical-id": "Snapshots"} if name == "shortened" else {}
    account.buckets[name] = BucketRecord(
        tags, versions={(LAST_SNAPSHOT, "1"): VersionRecord(b"x", old.key_arn)}
    )
    check_only_key_stays(account, old, f"the bucket {name} is encrypted with it")


def test_key_of_a_copy_that_the_deleted_stack_has_made_stays(
    account: PurgeableAccount, old: Leftovers
) -> None:
    old.stack.parameters["SnapshotCopyBucket"] = "copies"
    account.buckets["copies"] = BucketRecord(
        {}, versions={(LAST_SNAPSHOT, "1"): VersionRecord(b"x", old.key_arn)}
    )

    check_only_key_stays(account, old, "the bucket copies is encrypted with it")


def test_key_stays_for_the_untagged_bucket_of_another_deleted_stack(
    account: PurgeableAccount, old: Leftovers
) -> None:
    later = account.add_cluster()
    account.buckets[later.bucket] = BucketRecord(
        {}, versions={(LAST_SNAPSHOT, "1"): VersionRecord(b"x", old.key_arn)}
    )

    account.run(f"{PURGE} {old.bucket}").check_exit_status()

    assert [*account.buckets] == [later.bucket]
    assert old.key in account.list_usable_keys()


@pytest.mark.parametrize(
    "operation",
    [
        *("list_stacks", "describe_stacks", "describe_stack_events", "get_template", "list_stack_resources"),
        *("list_buckets", "get_bucket_tagging", "get_object_lock_configuration", "list_object_versions"),
        *("describe_instances", "delete_bucket", "delete_objects"),
    ],
)
@pytest.mark.parametrize(
    "error", [ACCESS_DENIED, build_error("InternalError", status=500)], ids=["denied", "failed"]
)
def test_failed_call_leaves_everything(
    account: PurgeableAccount, old: Leftovers, operation: str, error: Exception
) -> None:
    account.cloudformation.add_stack("app")
    account.responses[operation] = error
    terminal = run_without_change(account)
    assert terminal.exit_status == 1
    assert "administrator" in terminal.stderr


@pytest.mark.parametrize("removed", ["buckets", "keys"])
def test_purge_fails_if_an_unreadable_stack_keeps_the_last_resource(
    account: PurgeableAccount, old: Leftovers, removed: str
) -> None:
    getattr(account, removed).clear()
    account.cloudformation.add_stack("app")
    account.responses["list_stack_resources"] = ACCESS_DENIED

    assert run_without_change(account).exit_status == 1


@pytest.mark.parametrize(
    "operation", ["describe_key", "list_aliases", "get_bucket_encryption", "head_object"]
)
def test_denied_lookup_leaves_the_key(account: PurgeableAccount, old: Leftovers, operation: str) -> None:
    account.add_cluster("other")
    account.responses[operation] = ACCESS_DENIED
    check_only_key_stays(account, old, "the command cannot read")
    assert account.run(PURGE).exit_status == 1


# --- Other buckets ---


def deny_calls(account: PurgeableAccount, bucket: str, *operations: str) -> None:
    """Deny these operations on a bucket, or all if none is named."""

    def deny(operation: str, request: Document) -> None:
        if request.get("Bucket") == bucket and (operation in operations or not operations):
            raise ACCESS_DENIED

    account.before_call = deny


@pytest.mark.parametrize("name", ["cassandra-snapshots", "rds-snapshots-123456789012", "etcd-snapshots-old"])
def test_objects_of_a_foreign_bucket_are_not_listed(
    account: PurgeableAccount, old: Leftovers, name: str
) -> None:
    account.buckets[name] = BucketRecord(versions={("orders/Data.db", "1"): VersionRecord(b"x")})

    account.run(PURGE).check_exit_status()

    operations = {operation for operation, request in account.calls if request.get("Bucket") == name}
    assert operations == {"get_bucket_tagging", "get_bucket_encryption"}


@pytest.mark.parametrize("name", ["audit-logs", "etcd-snapshots-old"])
def test_unreadable_foreign_bucket_is_named_and_blocks_nothing(
    account: PurgeableAccount, old: Leftovers, name: str
) -> None:
    account.buckets[name] = BucketRecord()
    deny_calls(account, name)

    terminal = account.run(PURGE)

    assert f"Note: the bucket {name}" in terminal.stdout
    assert (terminal.exit_status, account.list_usable_keys()) == (0, [])


def test_default_key_of_a_bucket_with_unreadable_tags_stays(
    account: PurgeableAccount, old: Leftovers
) -> None:
    account.buckets["photos"] = BucketRecord(default_key=old.key)
    deny_calls(account, "photos", "get_bucket_tagging")

    check_only_key_stays(account, old, "the bucket photos is encrypted with it")


@pytest.mark.parametrize("operations", [(), ("head_object",)])
def test_unreadable_bucket_of_a_cluster_keeps_the_key_until_it_can_be_read(
    account: PurgeableAccount, old: Leftovers, operations: tuple[str, ...]
) -> None:
    other = account.add_cluster("other", "CREATE_COMPLETE")
    deny_calls(account, other.bucket, *operations)

    check_only_key_stays(account, old, "To release the key, run this command again with s3:")

    account.before_call = lambda *_: None
    account.run(PURGE).check_exit_status()
    assert account.list_usable_keys() == [other.key]


# --- The samconfig file ---


@pytest.fixture
def samconfig(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return Path("samconfig.toml")


def write_overrides(file: Path, item: str, environment: str = "default") -> None:
    file.write_text(
        f'version = 0.1\n[default.global.parameters]\nstack_name = "etcd"\n[{environment}.deploy.parameters]\n'
        f'parameter_overrides = ["ClusterSize=1", "{item}"]\n'
    )


@pytest.mark.parametrize(
    ("name", "environment", "suffix"),
    [("samconfig.toml", "default", ""), ("other.toml", "drill", "@confirm-always")],
)
def test_bucket_in_any_environment_stays_until_its_line_is_removed(
    account: PurgeableAccount, old: Leftovers, samconfig: Path, name: str, environment: str, suffix: str
) -> None:
    account.add_cluster()
    file = samconfig.with_name(name)
    write_overrides(file, f"RestoreFrom=s3://{old.bucket}/{LAST_SNAPSHOT}{suffix}", environment)
    command = PURGE if file == samconfig else f"{PURGE} --config-file {file}"

    output = account.run(command).stdout
    assert ([*account.buckets], account.list_usable_keys()) == ([old.bucket], [old.key])

    location = f"parameter_overrides in [{environment}.deploy.parameters] of {file}"
    (line,) = re.findall(rf"remove (\S+) from {re.escape(location)}", output)
    file.write_text(file.read_text().replace(f'"{line}"', ""))

    account.run(command).check_exit_status()
    assert not account.buckets


def test_included_file_that_names_a_bucket_is_named(
    account: PurgeableAccount, old: Leftovers, samconfig: Path
) -> None:
    Path("values.yaml").write_text(f"RestoreFrom: s3://{old.bucket}/{LAST_SNAPSHOT}\n")
    write_overrides(samconfig, "file://values.yaml")

    assert "remove RestoreFrom from the file values.yaml" in run_without_change(account).stdout


@pytest.mark.parametrize("item", ['"', "file://missing.yaml"])
def test_unreadable_samconfig_keeps_every_bucket(
    account: PurgeableAccount, old: Leftovers, samconfig: Path, item: str
) -> None:
    write_overrides(samconfig, item)

    terminal = run_without_change(account)

    assert "correct that file" in terminal.stdout
    assert terminal.exit_status == 1


def test_snapshot_that_is_configured_during_the_question_stays(
    account: PurgeableAccount, old: Leftovers, samconfig: Path
) -> None:
    def configure() -> None:
        write_overrides(samconfig, f"RestoreFrom=s3://{old.bucket}/{LAST_SNAPSHOT}")

    assert f"Left the bucket {old.bucket}" in confirm_late(account, "etcd-resize purge", configure)
    assert old.bucket in account.buckets


# --- Buckets on the command line ---


def test_only_the_named_bucket_and_its_key_are_removed(account: PurgeableAccount, old: Leftovers) -> None:
    empty = account.add_cluster()
    without_bucket = account.add_cluster()
    del account.buckets[without_bucket.bucket]

    account.run(f"{PURGE} {empty.bucket}").check_exit_status()

    assert [*account.buckets] == [old.bucket]
    assert account.list_usable_keys() == [old.key, without_bucket.key]


def test_shared_key_goes_with_the_last_bucket_that_needs_it(
    account: PurgeableAccount, old: Leftovers
) -> None:
    second = account.add_cluster(SnapshotKeyArn=old.key_arn)
    account.buckets[second.bucket].versions[LAST_SNAPSHOT, "1"] = VersionRecord(b"x", old.key_arn)

    account.run(f"{PURGE} {old.bucket}").check_exit_status()
    assert ([*account.buckets], account.list_usable_keys()) == ([second.bucket], [old.key, second.key])

    account.run(f"{PURGE} {second.bucket}").check_exit_status()
    assert account.list_usable_keys() == []


@pytest.mark.parametrize("kind", ["held", "living", "other name", "foreign", "missing", "empty"])
def test_bucket_that_a_plain_purge_leaves_is_refused_before_any_removal(
    account: PurgeableAccount, old: Leftovers, kind: str
) -> None:
    held = account.add_cluster()
    living = account.add_cluster(status="CREATE_COMPLETE", RestoreFrom=f"s3://{held.bucket}/a.db")
    account.buckets["foreign"] = BucketRecord()
    names = {
        "held": held.bucket,
        "living": living.bucket,
        "other name": account.add_cluster("other").bucket,
        "empty": "''",
    }

    terminal = run_without_change(account, f"{PURGE} {old.bucket} {names.get(kind, kind)}")

    assert terminal.exit_status == 1
    assert "nothing was removed" in terminal.error


def test_interrupted_purge_of_one_bucket_can_be_repeated(account: PurgeableAccount, old: Leftovers) -> None:
    other = account.add_cluster()
    account.fail_once("put_key_policy", KeyboardInterrupt())
    assert "run this command again" in account.run(f"{PURGE} {old.bucket}").error

    account.run(f"{PURGE} {old.bucket}").check_exit_status()

    assert ([*account.buckets], account.list_usable_keys()) == ([other.bucket], [other.key])


# --- The confirmation ---


def test_list_and_question_say_where_and_from_when_the_data_is(
    account: PurgeableAccount, old: Leftovers
) -> None:
    old.stack.details |= {"CreationTime": WRITTEN_AT - timedelta(days=1), "DeletionTime": WRITTEN_AT}

    shown, _, question = account.run("etcd-resize purge").output.partition("Type the name")

    place = f"in the account {ACCOUNT_ID} in {REGION}:"
    assert place in shown
    assert place in question
    assert "created at 2027-01-01 00:00:00 UTC, and deleted at 2027-01-02 00:00:00 UTC" in shown


def test_list_names_the_objects_that_the_stack_has_not_written(
    account: PurgeableAccount, old: Leftovers
) -> None:
    own_keys = ["_logs/saved/etcd/etcd-1/a", "etcd/snapshots/last-partial-20270101T130000Z-r8-etcd-1.db"]
    foreign_keys = [
        *(f"backups/{number}" for number in range(300)),
        "etcd/snapshots/before-upgrade.db",
        "x\x1b[2J",
    ]
    for key in (*own_keys, *foreign_keys):
        account.buckets[old.bucket].versions |= {(key, "2"): VersionRecord(), (key, "1"): VersionRecord()}

    output = account.run(f"{PURGE} --dry-run").stdout

    names = output.partition("302 objects that the stack has not written:\n")[2].partition("- the KMS key")[0]
    assert "backups/0\n" in names
    assert "etcd/snapshots/before-upgrade.db\n" in names
    assert "and 280 more" in names
    assert "\x1b" not in output


def test_wrong_answer_removes_nothing(account: PurgeableAccount, old: Leftovers) -> None:
    assert run_without_change(account, "etcd-resize purge", Terminal(lambda _: "yes")).exit_status == 1


@pytest.mark.parametrize("options", ["", "--stack ''", "--config-file {file}", "--stack {id}"])
def test_yes_needs_a_typed_name(
    account: PurgeableAccount, old: Leftovers, options: str, tmp_path: Path
) -> None:
    file = tmp_path / "samconfig.toml"
    file.write_text('version = 0.1\n[default.global.parameters]\nstack_name = "etcd"\n')

    terminal = run_without_change(
        account, f"etcd-resize purge --yes {options.format(file=file, id=old.stack.id)}"
    )
    assert "--stack" in terminal.error


@pytest.mark.parametrize("change", ["stack", "key", "bucket", "object"])
def test_answer_does_not_cover_what_has_appeared_since(
    account: PurgeableAccount, old: Leftovers, change: str
) -> None:
    def add_key() -> None:
        old.stack.add_event("SnapshotKey", ResourceRecord("AWS::KMS::Key", "new"))
        account.keys["new"] = KeyRecord()

    def add_empty_bucket() -> None:
        new = account.add_cluster()
        account.buckets[new.bucket].versions.clear()
        del account.keys[new.key]

    changes: dict[str, Callable[[], object]] = {
        "stack": account.add_cluster,
        "key": add_key,
        "bucket": add_empty_bucket,
        "object": lambda: account.buckets[old.bucket].versions.update({("saved.db", "1"): NEW_VERSION}),
    }
    assert "no longer holds" in read_late_refusal(account, "etcd-resize purge", changes[change])


def test_restore_that_begins_during_the_question_keeps_its_snapshot(
    account: PurgeableAccount, old: Leftovers
) -> None:
    def restore() -> None:
        account.add_cluster("new", "CREATE_IN_PROGRESS", RestoreFrom=f"s3://{old.bucket}/{LAST_SNAPSHOT}")

    assert f"Left the bucket {old.bucket}" in confirm_late(account, "etcd-resize purge", restore)
    assert len(account.buckets[old.bucket].versions) == 3
    assert old.key in account.list_usable_keys()


def test_no_named_bucket_is_removed_if_one_becomes_needed_during_the_question(
    account: PurgeableAccount, old: Leftovers
) -> None:
    later = account.add_cluster()

    def restore_and_confirm(_question: str) -> str:
        account.add_cluster("new", "CREATE_IN_PROGRESS", RestoreFrom=f"s3://{old.bucket}/{LAST_SNAPSHOT}")
        return "etcd"

    terminal = account.run(f"etcd-resize purge {old.bucket} {later.bucket}", Terminal(restore_and_confirm))

    assert "nothing was removed" in terminal.error
    assert {old.bucket, later.bucket} <= account.buckets.keys()


# --- The removal ---


def test_version_that_s3_keeps_also_keeps_each_key_that_it_needs(
    account: PurgeableAccount, old: Leftovers
) -> None:
    stuck = account.add_cluster()
    account.add_cluster()
    account.buckets[stuck.bucket].versions[LAST_SNAPSHOT, "1"] = VersionRecord(
        b"x", old.key_arn, is_locked=True
    )

    terminal = account.run(PURGE)

    assert f"S3 keeps {LAST_SNAPSHOT}" in terminal.error
    assert [*account.buckets] == [stuck.bucket]
    assert account.list_usable_keys() == [old.key, stuck.key]


def test_object_that_is_written_during_the_purge_stops_it(account: PurgeableAccount, old: Leftovers) -> None:
    versions = account.buckets[old.bucket].versions

    def write_object(operation: str, _request: Document) -> None:
        if operation == "delete_objects":
            versions["saved.db", "1"] = NEW_VERSION

    account.before_call = write_object
    assert "saved.db was written" in account.run(PURGE).error
    assert [*versions] == [("saved.db", "1")]
    assert account.list_usable_keys() == [old.key]


def test_first_object_that_is_written_to_an_empty_bucket_stays(
    account: PurgeableAccount, old: Leftovers
) -> None:
    versions = account.buckets[old.bucket].versions
    versions.clear()

    def write_object(operation: str, _request: Document) -> None:
        if operation == "delete_bucket":
            versions["saved.db", "1"] = NEW_VERSION

    account.before_call = write_object
    assert "saved.db was written" in account.run(PURGE).error
    assert versions


def test_deletion_without_an_effect_is_not_repeated_forever(
    account: PurgeableAccount, old: Leftovers
) -> None:
    account.responses["delete_objects"] = {"Deleted": []}
    assert "still lists" in run_without_change(account).error


def test_key_stays_if_the_emptied_bucket_cannot_be_deleted(account: PurgeableAccount, old: Leftovers) -> None:
    account.responses["delete_bucket"] = build_error("BucketNotEmpty", status=409)
    assert account.run(PURGE).exit_status == 1
    assert account.keys[old.key] == KeyRecord()


@pytest.mark.parametrize("operation", ["delete_objects", "put_key_policy", "schedule_key_deletion"])
def test_interrupted_purge_can_be_repeated(account: PurgeableAccount, old: Leftovers, operation: str) -> None:
    account.fail_once(operation, KeyboardInterrupt())
    assert "run this command again" in account.run(PURGE).error

    assert account.run(PURGE).exit_status == 0
    assert (account.buckets, account.list_usable_keys()) == ({}, [])


def test_purge_waits_for_the_new_key_policy_but_not_forever(
    account: PurgeableAccount, old: Leftovers
) -> None:
    account.responses["schedule_key_deletion"] = build_error("AccessDeniedException")
    assert "cannot schedule the deletion" in account.run(PURGE).error

    account.fail_once("schedule_key_deletion", build_error("AccessDeniedException"))
    assert account.run(PURGE).exit_status == 0
    assert account.list_usable_keys() == []


def test_versions_are_deleted_in_batches(account: PurgeableAccount, old: Leftovers) -> None:
    account.buckets[old.bucket].versions[LAST_SNAPSHOT, "1"] = NEW_VERSION  # S3 lists it before older ones.
    add_versions(account.buckets[old.bucket], 5000)
    assert "Deleted 5000 of 5003 versions" in account.run(PURGE).stdout
    batches = [request["Delete"]["Objects"] for request in account.list_requests("delete_objects")]
    assert [len(batch) for batch in batches] == [*[1000] * 5, 3]


def measure_peak_memory(count: int) -> int:
    """Return how many bytes a purge allocates at most, beyond those of the fake bucket."""
    account = PurgeableAccount()
    add_versions(account.buckets[account.add_cluster().bucket], count)
    account.before_call = lambda *_: account.calls.clear()

    gc.collect()
    tracemalloc.start()
    try:
        terminal = account.run(PURGE)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert not account.buckets
    assert f"Deleted {count} of {count + 3} versions" in terminal.stdout
    return peak


@pytest.mark.long
def test_memory_does_not_grow_with_the_number_of_versions() -> None:
    measure_peak_memory(5_000)  # This run loads the modules and the service models.
    assert measure_peak_memory(100_000) < 1.5 * measure_peak_memory(10_000)
