"""Test that the network is blamed for a new member only if its etcd may have started."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.model.instance_status import NO_PEER_ERROR, READY, InstanceStatus
from etcd_resize.planning.health.causes import explain_failed_start, explain_missing_contact

EXITING = InstanceStatus(READY, fatal_error="", restarts=4, unit_state="activating")
SHELL_ERROR = "/usr/local/bin/etcd: 55: .: cannot open /etc/etcd-resize/settings: Permission denied"
ETCD_ERROR = "open /etc/etcd-resize/member-key.pem: permission denied"


@pytest.mark.parametrize(
    ("status", "reason"),
    [
        (replace(EXITING, last_message=SHELL_ERROR), f"cannot start its etcd: {SHELL_ERROR}"),
        (replace(EXITING, fatal_error=ETCD_ERROR), f"cannot start its etcd: {ETCD_ERROR}"),
        (EXITING, "cannot start its etcd: it exits, and has logged nothing"),
        (replace(EXITING, restarts=0, unit_state="inactive"), "is not running"),
    ],
)
def test_etcd_that_does_not_start_is_no_problem_of_the_network(status: InstanceStatus, reason: str) -> None:
    cause = explain_missing_contact("etcd-2", status)
    assert (cause.kind, reason in cause.text, "port" in cause.remedy) == ("crash", True, False)


@pytest.mark.parametrize(
    "status",
    [
        replace(EXITING, fatal_error=NO_PEER_ERROR),
        replace(EXITING, etcd_uptime_seconds=60),
        replace(EXITING, restarts=0),
    ],
)
def test_etcd_that_has_started_may_lack_an_open_port(status: InstanceStatus) -> None:
    assert "open port 2380" in explain_missing_contact("etcd-2", status).remedy


def test_denied_access_is_not_blamed_on_the_options() -> None:
    status = replace(EXITING, fatal_error=ETCD_ERROR, last_message=ETCD_ERROR)
    for explain in (explain_missing_contact, explain_failed_start):
        assert "let the user etcd access that file" in explain("etcd-2", status).remedy
