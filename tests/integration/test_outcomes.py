"""Whether instances with documents of users become members, on booted Debian with its real cloud-init."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from playground.machines.network import Network
from tests.support import outcomes
from tests.support.documents import JOINS, REFUSES, RUNS_ETCD, WAITS, together
from tests.support.outcomes import HEALTHY, KEY, TIMEOUT, Instance

pytestmark = [pytest.mark.integration, pytest.mark.timeout(900)]

RELEASES = (pytest.param("bookworm", marks=pytest.mark.long), "trixie")


@pytest.mark.ci
@pytest.mark.parametrize("release", RELEASES)
def test_an_instance_becomes_a_member_or_says_what_is_in_the_way_also_after_a_reboot(
    release: str, net: Network, tmp_path: Path
) -> None:
    refused = [document for document, _ in REFUSES.values()]
    documents = {"joins": together(*JOINS.values()), "refuses": together(*refused)}
    outcome = outcomes.of(documents, tmp_path, net, release)
    assert outcome["joins"] == (HEALTHY, HEALTHY)
    for sentence in outcome["refuses"]:
        assert [reason for _, reason in REFUSES.values() if reason not in sentence] == [], sentence


@pytest.mark.ci
def test_a_script_that_runs_an_etcd_of_its_own_is_named(net: Network, tmp_path: Path) -> None:
    instance = Instance(tmp_path / "machine", RUNS_ETCD.encode(), net)
    try:
        instance.machine.start()
        assert "still runs the command etcd, which is a second etcd" in instance.outcome()
    finally:
        instance.machine.remove()


@pytest.mark.long
@pytest.mark.parametrize("release", RELEASES)
def test_each_document_alone_has_the_same_outcome(release: str, net: Network, tmp_path: Path) -> None:
    documents = JOINS | {name: document for name, (document, _) in REFUSES.items()} | {"waits": WAITS}
    outcome = outcomes.of({name: text.encode() for name, text in documents.items()}, tmp_path, net, release)
    assert (
        "waits for etcd (etcdctl endpoint health), which starts when the scripts have ended"
        in outcome.pop("waits")[0]
    )
    reasons = {name: reason for name, (_, reason) in REFUSES.items()}
    expected = dict.fromkeys(JOINS, HEALTHY) | reasons
    assert {
        name: tuple(expected[name] if expected[name] in sentence else sentence for sentence in pair)
        for name, pair in outcome.items()
    } == {name: (sentence, sentence) for name, sentence in expected.items()}


@pytest.mark.ci
def test_an_image_made_of_a_member_starts_no_second_one(net: Network, tmp_path: Path) -> None:
    with ExitStack() as ending:

        def start(host: int, prepare: Callable[[Path], None], user_data: bytes = b"") -> Instance:
            instance = Instance(tmp_path / str(host), b"", net, host, prepare=prepare)
            ending.callback(instance.machine.remove)
            # the image has the UserData of the first
            instance.machine.give(user_data or (instance.machine.folder / "user-data").read_bytes())
            instance.machine.start()
            return instance

        def copy(root: Path) -> None:
            subprocess.run(["cp", "-a", f"{member.machine.upper}/.", str(root)], check=True)

        member = start(11, lambda _: None)
        assert member.outcome() == HEALTHY
        member.ask("kv/put", key=KEY, value=KEY)
        of_a_stack = start(12, copy)
        assert of_a_stack.outcome() == HEALTHY
        assert "count" not in of_a_stack.ask("kv/range", key=KEY), "it has the data of the first"
        of_a_stack.machine.kill()
        of_somebody = start(13, copy, b"#cloud-config\n{}\n")
        of_somebody.machine.until(
            "sh", "-c", "journalctl -u etcd | grep 'is a copy of i-11'", patience=TIMEOUT
        )
        assert member.members() == ["etcd-11"]
        assert member.ask("kv/range", key=KEY)["count"] == "1"
