"""Run the commands of the runbook's section "Keys were deleted by mistake" against a stack."""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_resize.etcd.client import create_client
from etcd_resize.model.probes.key_values import HEALTH_KEY, encode_key
from etcd_resize.model.recovery.prefix_restore import BeginRestore
from etcd_resize.planning.recovery.point_in_time import MARGIN_SECONDS
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell

pytestmark = [pytest.mark.long, pytest.mark.stack]

PAGE = "docs/incidents/deleted-keys.md"
EXAMPLE_TIME = "2027-01-04 14:05"
PREFIX = b"/config/orders/"
EXAMPLE_SNAPSHOT_URI = "s3://<bucket>/etcd/snapshots/<name>.db"
DELETED, CHANGED, OTHER = b"/config/orders/deleted", b"/config/orders/changed", b"/config/billing/deleted"


@pytest.mark.parametrize("tls", ["on", "off"])
def test_documented_commands_restore_one_prefix_while_etcd_keeps_running(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path, tls: str
) -> None:
    sections = read_command_blocks(PAGE)
    (restore_commands,) = sections["Restore the keys of one snapshot"]
    _, _, overwrite_commands = sections["Keys were overwritten"]
    (read_history_commands,) = sections["Read an old value"]
    world = new_world(playground, f"keys{tls}")
    world.tls = tls == "on"
    world.resize(1, Tls=tls)
    shell, machines = DocShell(world, tmp_path).use_policy("on-call"), world.fingerprint_machines()
    with create_client(world.endpoints[0], world.client_bundle(), timeout=30) as etcd:

        def read_values() -> dict[bytes, bytes]:
            return {pair.key: pair.value for pair in etcd.get_prefix_response("/config/").kvs}

        for key in (DELETED, CHANGED, OTHER):
            revision = etcd.put(key, "confidential-old").header.revision
        (snapshot,) = shell.run_commands(["etcd-resize snapshot"]).split()
        etcd.delete_prefix("/config/")
        etcd.put(CHANGED, "confidential-new")
        uri, confirmation = {EXAMPLE_SNAPSHOT_URI: snapshot}, f"{world.stack}\n"

        printed = shell.run_commands([f"! {overwrite_commands[0]}"], uri, answers="no\n")
        assert f"1  missing: will be written\n             {DELETED.decode()}\n" in printed
        assert "to write 2 keys: " in printed
        assert "nothing was changed: you typed" in printed
        assert read_values() == {CHANGED: b"confidential-new"}

        printed += shell.run_commands(restore_commands, uri, answers=confirmation)
        assert printed.endswith("Restored 1 key.\n")
        assert read_values() == {CHANGED: b"confidential-new", DELETED: b"confidential-old"}

        printed += shell.run_commands(overwrite_commands, uri, answers=confirmation)
        assert read_values() == {CHANGED: b"confidential-old", DELETED: b"confidential-old"}
        (backup,) = re.findall(r"The present values are saved in (\S+)", printed)
        printed += shell.run_commands([f"{overwrite_commands[0]} --yes"], {EXAMPLE_SNAPSHOT_URI: backup})
        assert read_values() == {CHANGED: b"confidential-new", DELETED: b"confidential-old"}

    logs = shell.run_commands(["etcd-resize logs resize", "etcd-resize logs inside"])
    assert "1 of 1 keys are restored" in logs
    assert "confidential" not in printed + logs
    assert "/config/" not in logs
    assert world.fingerprint_machines() == machines

    request = BeginRestore(
        f"{world.stack}/stacks/{world.stack}", "0" * 32, "", encode_key(b"/config/"), snapshot
    )
    response = playground.invoke_function(world.stack, "Provider", request.build_event())
    assert response["Refused"].startswith("the request does not prove access")

    history = shell.run_commands(
        ['eval "$(etcd-resize connect)"', *read_history_commands], {"1234": str(revision)}
    )
    assert f"{CHANGED.decode()}\nconfidential-old\n" in history


def test_documented_commands_restore_the_state_before_a_mistake_after_a_compaction(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    sections = read_command_blocks(PAGE)
    (restore_commands,) = sections["Restore the keys of a given time"]
    _, overwrite_commands, undo_commands = sections["Keys were overwritten"]
    world = new_world(playground, "before")
    world.resize(1)
    shell, confirmation = DocShell(world, tmp_path).use_policy("on-call"), f"{world.stack}\n"

    with create_client(world.endpoints[0], world.client_bundle(), timeout=30) as etcd:
        etcd.put(PREFIX + b"obsolete", "deleted on purpose")
        (old_snapshot,) = shell.run_commands(["etcd-resize snapshot"]).split()
        etcd.delete(PREFIX + b"obsolete")
        for key in (DELETED, CHANGED):
            etcd.put(key, "right")
        playground.invoke_function(world.stack, "Watch/ClusterHealth")
        mistake = int(etcd.get(HEALTH_KEY)[0]) + MARGIN_SECONDS
        wait_until(lambda: time.time() > mistake, "the recorded time is old enough", 2 * MARGIN_SECONDS)

        etcd.delete_prefix(PREFIX)
        revision = etcd.put(CHANGED, "wrong").header.revision
        playground.invoke_function(world.stack, "Watch/ClusterHealth")
        before = {EXAMPLE_TIME: time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(mistake))}
        assert "Taking a new snapshot" in shell.run_commands([f"{restore_commands[0]} --dry-run"], before)
        etcd.compact(revision, physical=True)

    assert "Taking a new snapshot" not in shell.run_commands(restore_commands, before, answers=confirmation)
    assert read_keys(world) == {DELETED: b"right", CHANGED: b"wrong"}

    printed = shell.run_commands(overwrite_commands, before, answers=confirmation)
    assert read_keys(world) == {DELETED: b"right", CHANGED: b"right"}
    (backup,) = re.findall(r"The present values are saved in (\S+)", printed)
    shell.run_commands(undo_commands, {EXAMPLE_SNAPSHOT_URI: backup}, answers=confirmation)
    assert read_keys(world) == {DELETED: b"right", CHANGED: b"wrong"}

    # After a whole restore, only the snapshots from before it have that state.
    shell.run_commands([f"etcd-resize restore {old_snapshot} --yes"])
    (new_snapshot,) = shell.run_commands(["etcd-resize snapshot"]).split()
    refusal = shell.run_commands([f"! {restore_commands[0]} {new_snapshot} 2>&1"], before)
    assert f"{new_snapshot} " in refusal
    assert "restore --prefix /config/orders/ --before " in refusal
    shell.run_commands(restore_commands, before, answers=confirmation)
    assert read_keys(world) == {
        DELETED: b"right",
        CHANGED: b"right",
        PREFIX + b"obsolete": b"deleted on purpose",
    }


def read_keys(world: World) -> dict[bytes, bytes]:
    with create_client(world.endpoints[0], world.client_bundle(), timeout=30) as etcd:
        return {pair.key: pair.value for pair in etcd.get_prefix_response(PREFIX).kvs}
