"""Provide fixtures that remove the service role and the account limits, unless a test sets them up."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from etcd_resize_cli.cloud import roles
from etcd_resize_cli.deployment import preflight, service_roles
from etcd_resize_cli.diagnosis import outdated_role
from tests.support.fakes.speedups import speed_up_fake_stacks


@pytest.fixture(autouse=True)
def _without_a_service_role(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (roles, service_roles, outdated_role):
        monkeypatch.setattr(module, "find_service_role", lambda *_: None)


@pytest.fixture(autouse=True)
def _without_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Skip the preflight checks, which test_quota.py and tests/stack/deployment/test_new_account.py cover."""
    monkeypatch.setattr(preflight, "_run_checks", lambda *_: [])


@pytest.fixture(autouse=True)
def fast_fake_stacks() -> Iterator[None]:
    """Speed up the tests that create fake stacks, in the same way as in tests/unit."""
    with speed_up_fake_stacks():
        yield
