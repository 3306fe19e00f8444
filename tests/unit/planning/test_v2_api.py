"""Test the advice for a new member that has crashed on data of etcd's v2 API."""

from __future__ import annotations

from etcd_resize.planning.v2_api import find_v2_crash_error


def test_v2_request_in_the_log_leads_to_the_section_with_its_remedy() -> None:
    error = find_v2_crash_error("panic: detected disallowed v2 WAL for stage --v2-deprecation=write-only")

    assert str(error).endswith("docs/guides/upgrading-etcd.md#the-v2-api")
