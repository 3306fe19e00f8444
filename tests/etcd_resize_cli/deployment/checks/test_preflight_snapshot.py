"""Test that the command checks the file of ``RestoreFrom`` before it creates a stack."""

from __future__ import annotations

import gzip

import pytest

from etcd_resize.model.formats.s3_uris import parse_s3_uri
from etcd_resize_cli.deployment.checks.preflight import run_preflight_checks
from etcd_resize_cli.errors import CommandError
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED
from tests.support.fakes.builders.snapshots import PAGE_BYTES, build_snapshot
from tests.support.fakes.services.restore_source import SNAPSHOT_URI


def check_file(content: bytes, uri: str = SNAPSHOT_URI, *, is_new_stack: bool = True) -> int:
    """Run the preflight checks with a file in S3, and return how many of its bytes they have read."""
    account, parameters = FakeAccount(), {"RestoreFrom": uri}
    account.s3.add_object(*parse_s3_uri(SNAPSHOT_URI), content)
    if uri.startswith("s3://denied/"):
        account.responses["get_object"] = ACCESS_DENIED
    run_preflight_checks(account.connect(), "etcd", parameters, {} if is_new_stack else parameters, print)
    requests = [request for request in account.list_requests("get_object") if request["Bucket"] != "denied"]
    return sum(len(account.s3.get_object(request)["Body"].read()) for request in requests)


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (gzip.compress(build_snapshot()), "it looks like a gzip file"),
        (build_snapshot()[:-32], "it looks like a member's database file"),
        (build_snapshot()[: 2 * PAGE_BYTES], "it is incomplete"),
        (build_snapshot()[: 2 * PAGE_BYTES + 32], "it is incomplete"),
        (b"", "it is incomplete"),
    ],
    ids=["gzip", "database", "truncated database", "truncated snapshot", "empty"],
)
def test_file_that_is_no_snapshot_is_refused_only_for_a_new_stack(content: bytes, reason: str) -> None:
    with pytest.raises(CommandError, match=f"^cannot restore {SNAPSHOT_URI}: {reason}"):
        check_file(content)
    assert check_file(content, is_new_stack=False) == 0


def test_only_the_headers_of_a_snapshot_are_read() -> None:
    assert 0 < check_file(build_snapshot() + bytes(1000 * PAGE_BYTES)) < 50 * PAGE_BYTES


@pytest.mark.parametrize("uri", ["s3://denied/backup.gz", "off", ""])
def test_creation_goes_on_without_a_readable_file(uri: str) -> None:
    assert check_file(gzip.compress(build_snapshot()), uri) == 0
