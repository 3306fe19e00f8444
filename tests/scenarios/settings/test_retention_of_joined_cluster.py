"""Test that a first join needs a chosen retention, and that an empty one means one hour everywhere else."""

from __future__ import annotations

import pytest

from etcd_resize.errors import InvalidRequest, Refused
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.stack import FakeStack

EXISTING_MEMBERS = {"pg1": "10.9.0.1", "pg2": "10.9.0.2", "pg3": "10.9.0.3"}


def get_stored_retention(world: FakeStack) -> str:
    return str(dict(world.bucket.kept_settings[events.STATE_PREFIX].properties)["AutoCompactionRetention"])


@pytest.mark.parametrize("empty", ["", " "])
@pytest.mark.parametrize("chosen", ["0", "1h"])
def test_first_join_is_refused_until_a_retention_is_chosen(empty: str, chosen: str) -> None:
    world = FakeStack(existing=EXISTING_MEMBERS)
    world.bucket.kept_settings.clear()

    with pytest.raises(Refused, match="a stack that joins a cluster needs AutoCompactionRetention"):
        world.send_settings_event("Create", AutoCompactionRetention=empty)
    assert not world.bucket.kept_settings

    world.send_settings_event("Create", AutoCompactionRetention=chosen)
    assert get_stored_retention(world) == chosen


def test_new_cluster_stores_one_hour_for_an_empty_retention() -> None:
    world = FakeStack(settings={"AutoCompactionRetention": ""})
    world.create_cluster(1)

    assert get_stored_retention(world) == "1h"


@pytest.mark.parametrize("existing", [{}, EXISTING_MEMBERS], ids=["whole", "joined"])
@pytest.mark.parametrize("action", ["Update", "Create"], ids=["update", "rename"])
def test_emptied_retention_changes_neither_the_digest_nor_the_stored_value(
    existing: dict[str, str], action: str
) -> None:
    world = FakeStack(existing=existing)
    world.create_cluster(1)
    digest = world.digest

    assert world.send_settings_event(action, AutoCompactionRetention="")["Digest"] == digest
    assert get_stored_retention(world) == "1h"


def test_revision_mode_refuses_an_empty_retention() -> None:
    with pytest.raises(InvalidRequest, match="must be a number of revisions"):
        FakeStack().send_settings_event("Create", AutoCompactionMode="revision", AutoCompactionRetention="")
