"""Test that the steps of a replacement say whether they mean the old member or the new one."""

from __future__ import annotations

import logging

import pytest

from etcd_resize.model.plan import parse_first_step_from_log_line
from tests.support.fakes.stacks.stack import FakeStack


def read_steps(caplog: pytest.LogCaptureFixture) -> set[str]:
    """Return the steps that the command would print, and clear the log."""
    steps = {parse_first_step_from_log_line(message)[0] for message in caplog.messages}
    caplog.clear()
    return steps


def test_replacement_and_its_rollback_use_the_same_words(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    world = FakeStack()
    world.resize(1)
    before = world.member_entries
    settings = world.settings

    world.send_settings_event(AutomaticReplacement="1-all")
    world.reconcile([world.create_member(1, before)])
    assert read_steps(caplog) >= {
        "tell etcd-1 (new) to join the cluster",
        "add etcd-1 (new) as a learner",
        "promote etcd-1 (new)",
        "move the leadership from etcd-1 (old) to etcd-1 (new)",
        "remove etcd-1 (old)",
    }

    world.roll_back_settings(settings)
    world.reconcile(before)
    assert read_steps(caplog) >= {
        "add etcd-1 (old) as a learner",
        "move the leadership from etcd-1 (new) to etcd-1 (old)",
        "remove etcd-1 (new)",
    }


def test_only_replaced_members_are_called_old_or_new(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    world = FakeStack()
    world.resize(1)

    world.resize(2, AutomaticReplacement="1-all")
    assert read_steps(caplog) >= {"promote etcd-1 (new)", "promote etcd-2", "remove etcd-1 (old)"}

    world.resize(1, AutomaticReplacement="1-all")
    assert "remove etcd-2" in read_steps(caplog)
