"""Test whether instances with various user documents become members, on booted Debian with its real cloud-init."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from etcd_resize.instance.agent import AgentClient, build_join_command
from etcd_resize.model.instance_status import READY, InstanceStatus
from etcd_resize.planning.health.causes import explain_missing_contact
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.machines.network import Network
from tests.support.machines import boot_outcomes
from tests.support.machines.boot_outcomes import ENCODED_KEY, HEALTHY, TIMEOUT_SECONDS, SingleMemberInstance
from tests.support.machines.user_documents import (
    ACCEPTED_DOCUMENTS,
    REJECTED_DOCUMENTS,
    RUNS_ETCD_DOCUMENT,
    WAITS_FOR_ETCD_DOCUMENT,
    combine_documents,
)

pytestmark = [pytest.mark.long, pytest.mark.integration]

DEBIAN_RELEASES = ("bookworm", "trixie")


@pytest.mark.parametrize("release", DEBIAN_RELEASES)
def test_instance_joins_or_reports_its_obstacles_before_and_after_a_reboot(
    release: str, net: Network, tmp_path: Path
) -> None:
    refused = [document for document, _ in REJECTED_DOCUMENTS.values()]
    documents = {
        "joins": combine_documents(*ACCEPTED_DOCUMENTS.values()),
        "refuses": combine_documents(*refused),
    }
    outcome = boot_outcomes.collect_boot_outcomes(documents, tmp_path, net, release)
    assert outcome["joins"] == (HEALTHY, HEALTHY)
    for message in outcome["refuses"]:
        assert [reason for _, reason in REJECTED_DOCUMENTS.values() if reason not in message] == [], message


def test_user_script_that_runs_a_second_etcd_is_reported(net: Network, tmp_path: Path) -> None:
    instance = SingleMemberInstance(tmp_path / "machine", RUNS_ETCD_DOCUMENT.encode(), net)
    try:
        instance.machine.start()
        assert "still runs the command etcd, which is a second etcd" in instance.wait_for_outcome()
    finally:
        instance.machine.kill_and_detach_from_network()


@pytest.mark.parametrize("release", DEBIAN_RELEASES)
def test_each_document_alone_has_the_same_outcome(release: str, net: Network, tmp_path: Path) -> None:
    documents = (
        ACCEPTED_DOCUMENTS
        | {name: document for name, (document, _) in REJECTED_DOCUMENTS.items()}
        | {"waits": WAITS_FOR_ETCD_DOCUMENT}
    )
    # Plain text is accepted only as a part, because a whole document without a header is probably a mistake.
    encoded = {
        name: text.encode() if text.startswith("#") else combine_documents("#!/bin/sh\n", text)
        for name, text in documents.items()
    }
    outcome = boot_outcomes.collect_boot_outcomes(encoded, tmp_path, net, release)
    assert "waits for etcd (etcdctl), which starts when the scripts have ended" in outcome.pop("waits")[0]
    reasons = {name: reason for name, (_, reason) in REJECTED_DOCUMENTS.items()}
    expected = dict.fromkeys(ACCEPTED_DOCUMENTS, HEALTHY) | reasons
    assert {
        name: tuple(expected[name] if expected[name] in message else message for message in pair)
        for name, pair in outcome.items()
    } == {name: (message, message) for name, message in expected.items()}


def test_image_of_a_member_does_not_start_a_duplicate_member(net: Network, tmp_path: Path) -> None:
    with ExitStack() as cleanup:

        def start(host: int, prepare: Callable[[Path], None], user_data: bytes = b"") -> SingleMemberInstance:
            instance = SingleMemberInstance(tmp_path / str(host), b"", net, host, prepare=prepare)
            cleanup.callback(instance.machine.kill_and_detach_from_network)
            # The image contains the UserData of the first instance, so replace it.
            instance.machine.set_user_data(user_data or (instance.machine.folder / "user-data").read_bytes())
            instance.machine.start()
            return instance

        def copy(root: Path) -> None:
            subprocess.run(["cp", "-a", f"{member.machine.upper_dir}/.", str(root)], check=True)

        member = start(11, lambda _: None)
        assert member.wait_for_outcome() == HEALTHY
        member.call_json_gateway("kv/put", key=ENCODED_KEY, value=ENCODED_KEY)
        managed_copy = start(12, copy)
        assert managed_copy.wait_for_outcome() == HEALTHY
        assert "count" not in managed_copy.call_json_gateway("kv/range", key=ENCODED_KEY), (
            "it has the data of the first"
        )
        managed_copy.machine.kill()
        unmanaged_copy = start(13, copy, b"#cloud-config\n{}\n")
        unmanaged_copy.machine.run_until_success(
            "sh", "-c", "journalctl -u etcd | grep 'is a copy of i-11'", timeout=TIMEOUT_SECONDS
        )
        assert member.list_member_names() == ["etcd-11"]
        assert member.call_json_gateway("kv/range", key=ENCODED_KEY)["count"] == "1"


@pytest.mark.parametrize("packaged", [False, True], ids=["archive", "package"])
def test_instance_joins_although_all_services_have_a_strict_umask(
    net: Network, tmp_path: Path, *, packaged: bool
) -> None:
    def harden(root: Path) -> None:
        drop_in = root / "etc/systemd/system/service.d/umask.conf"
        drop_in.parent.mkdir(parents=True)
        drop_in.write_text("[Service]\nUMask=0077\n")

    instance = SingleMemberInstance(tmp_path / "machine", b"", net, packaged=packaged, prepare=harden)
    try:
        assert instance.boot_and_reboot() == (HEALTHY, HEALTHY)
    finally:
        instance.machine.kill_and_detach_from_network()


def test_reason_names_the_file_that_etcd_cannot_read(net: Network, tmp_path: Path) -> None:
    instance = SingleMemberInstance(tmp_path / "machine", b"#!/bin/sh\nchmod 700 /etc/etcd-resize\n", net)
    command = build_join_command(f"{instance.identity.name}={instance.identity.peer_url}", "existing")
    try:
        instance.machine.start()
        wait_for_status(instance, lambda status: status.state == READY, "the instance is ready")
        AgentClient().send_command(instance.identity, command)
        wait_for_status(instance, lambda status: bool(status.restarts), "etcd has exited")
        cause = explain_missing_contact(instance.identity.name, instance.status)
    finally:
        instance.machine.kill_and_detach_from_network()

    assert re.search(r"cannot start its etcd: .*/etc/etcd-resize/settings", cause.text), cause
    assert "let the user etcd access" in cause.remedy, cause


def wait_for_status(
    instance: SingleMemberInstance, condition: Callable[[InstanceStatus], bool], description: str
) -> None:
    wait_until(
        lambda: condition(instance.status), description, TIMEOUT_SECONDS, interval=SLOW_POLL_INTERVAL_SECONDS
    )
