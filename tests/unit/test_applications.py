"""Each application's certificate: issued, renewed and revoked, whatever happens meanwhile."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any

import pytest
from cryptography import x509

from etcd_resize.errors import Missing, Refused, Retryable
from etcd_resize.model.issued import Clients, Issued
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import Restoration
from etcd_resize.planning import clients
from etcd_resize.planning.users import Account
from etcd_resize.upkeep import applications
from etcd_resize.upkeep.health import examine
from etcd_resize.upkeep.renewal import renew
from etcd_resize.upkeep.report import alarming, as_data, as_metrics
from etcd_resize_cli.diagnosis.summary import headline
from tests.support.events import PREFIX
from tests.support.fake_bucket import FakeBucket
from tests.support.fake_stack import FakeStack
from tests.unit.test_certificates import DAY, YEAR, Cluster, read
from tests.unit.test_copies import FOLDER, copying
from tests.unit.test_killed import Fate, Killed


def ask(world: FakeStack, action: str, name: str = "", **more: object) -> dict[str, Any]:
    proof = hashlib.sha256(world.bucket.key_store.get("etcd/client/client-key.pem", b"")).hexdigest()
    event = {"stack": PREFIX, "action": action, "name": name, "proof": proof, **more}
    return applications.handle(world.services(), event, 800.0)


def refusing(world: FakeStack, serial: str) -> list[str]:
    """The members whose revocation list has a certificate."""
    return sorted(
        machine.identity.name
        for machine in world.machines.values()
        if x509.load_pem_x509_crl(machine.revoked.encode()).get_revoked_certificate_by_serial_number(
            int(serial, 16)
        )
    )


def warned(world: FakeStack) -> dict[str, str]:
    """The next command of each warning of the health report, by its text."""
    report = examine(world.stack())
    assert report
    return {problem.text: problem.command for problem in report.warnings}


def alarms(world: FakeStack) -> bool:
    report = examine(world.stack())
    assert report
    return "CertificateDays" in {metric.name for metric in alarming(as_metrics(report))}


@contextmanager
def away(world: Cluster, number: int) -> Iterator[None]:
    machine = world.instance(number)
    (instance,) = (name for name, candidate in world.machines.items() if candidate is machine)
    del world.machines[instance]
    yield
    world.machines[instance] = machine


ALL = ["etcd-1", "etcd-2", "etcd-3"]


def test_the_name_is_no_common_name_and_the_key_is_not_stored() -> None:
    world = Cluster(1)
    files = ask(world, "add", "orders")["Files"]
    certificate = read(files["client.pem"])
    assert certificate.subject.rfc4514_string() == "OU=orders,O=client"
    certificate.verify_directly_issued_by(read(files["ca.pem"]))
    assert files["client-key.pem"].splitlines()[-2] not in repr(world.bucket)


@pytest.mark.parametrize(
    ("action", "name", "more", "reason"),
    [
        ("add", "orders", {}, "the client orders exists"),
        *(
            ("add", name, {}, f"the cluster itself uses the name {name}")
            for name in ("root", "etcd-resize", "etcd-member", "shared")
        ),
        *(("add", name, {}, "is not valid") for name in ("a/b", "a,CN=root", "..", "", "a" * 65, "a\n", "é")),
        ("add", "new", {"proof": ""}, "does not prove access"),
        ("renew", "orders", {"proof": "é"}, "does not prove access"),
        ("renew", "gone", {}, "the certificate of gone is revoked"),
        ("revoke", "gone", {}, "the certificate of gone is revoked"),
        ("renew", "nobody", {}, "there is no client nobody"),
        ("revoke", "nobody", {"disconnects": True}, "there is no client nobody"),
        ("revoke", "orders", {"old": True}, "orders has no older certificate"),
        ("revoke", "shared", {}, "the shared bundle cannot be revoked"),
    ],
)
def test_bad_input_changes_nothing(action: str, name: str, more: dict[str, object], reason: str) -> None:
    world = Cluster(1)
    for step in (("add", "orders"), ("add", "gone"), ("revoke", "gone")):
        assert "Refused" not in ask(world, *step)
    before = dict(world.bucket.issued), dict(world.bucket.key_store)
    assert reason in ask(world, action, name, **more)["Refused"]
    assert (world.bucket.issued, world.bucket.key_store) == before


@pytest.mark.parametrize("action", ["add", "list", "renew", "revoke"])
def test_a_cluster_without_tls_has_no_certificates(action: str) -> None:
    world = FakeStack()
    world.grown(1)
    assert "a cluster without TLS has no certificates" in ask(world, action, "orders")["Refused"]


def test_a_revoked_name_gets_a_new_certificate_and_the_old_one_stays_revoked() -> None:
    world = Cluster()
    first = ask(world, "add", "orders")["Serial"]
    ask(world, "revoke", "orders")
    second = ask(world, "add", "orders")["Serial"]
    world.send([*world.list, world.launch("etcd-4")], "grow")
    assert (refusing(world, first), refusing(world, second)) == ([*ALL, "etcd-4"], [])


@pytest.mark.parametrize(
    ("first", "second", "valid"),
    [
        (("add", "new"), ("add", "new"), {"orders": 1, "new": 1}),
        (("add", "new"), ("add", "other"), {"orders": 1, "new": 1, "other": 1}),
        (("renew", "orders"), ("revoke", "orders"), {}),
        (("revoke", "orders"), ("renew", "orders"), {}),
    ],
)
def test_two_commands_at_the_same_time(
    first: tuple[str, str], second: tuple[str, str], valid: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    world = Cluster(1)
    ask(world, "add", "orders")

    def overtaken(*_: object) -> bool:
        monkeypatch.undo()
        assert "Refused" not in ask(world, *second)
        return False

    monkeypatch.setattr(world.bucket, "write_clients", overtaken)
    ask(world, *first)
    stored = world.bucket.clients(PREFIX)
    assert {issued.name: len(stored.of(issued.name)) for issued in stored.newest} == valid
    assert all(refusing(world, serial) for serial in stored.revoked)


def test_an_interrupted_revocation_is_reported_and_finished_within_the_hour() -> None:
    def interrupted(survived_changes: int) -> int:
        world = Cluster()
        serial = ask(world, "add", "orders")["Serial"]
        world.fate = Fate(survived_changes)
        with suppress(Killed):
            ask(world, "revoke", "orders")
        changes_made = world.fate.changes_made
        assert refusing(world, serial) == ALL or warned(world)
        world.later(3600)
        assert (refusing(world, serial), warned(world)) == (ALL, {})
        return changes_made

    changes = interrupted(-1)
    assert changes >= 6
    for survived_changes in range(1, changes + 1):
        interrupted(survived_changes)


def test_a_member_is_named_until_it_has_the_list() -> None:
    world = Cluster()
    serial = ask(world, "add", "orders")["Serial"]
    text = "the revocation list has not reached etcd-2, where revoked certificates still work"
    with away(world, 2):
        assert ask(world, "revoke", "orders")["Unfinished"][0].startswith(text)
        with away(world, 3):  # it has the list
            world.later(3600)
        assert ask(world, "revoke", "orders")["Unfinished"][0].startswith(text)
    assert (refusing(world, serial), warned(world)) == (["etcd-1", "etcd-3"], {text: "etcd-resize repair"})
    assert ask(world, "revoke", "orders") == {"Revoked": 0, "Unfinished": []}
    assert (refusing(world, serial), warned(world)) == (ALL, {})


def test_a_member_that_others_have_added_is_named() -> None:
    world = Cluster(2)
    world.etcd.connect([world.etcd.members[0].client_urls[0]]).add_learner("https://10.9.9.9:2380")
    ask(world, "add", "orders")
    assert "has not reached 10.9.9.9," in ask(world, "revoke", "orders")["Unfinished"][0]
    assert any("has not reached 10.9.9.9," in text for text in warned(world))


def test_a_full_list_still_fits_into_an_order() -> None:
    world = Cluster(1)
    authority = world.stack().authority
    assert authority
    for name in ("last", "orders"):
        ask(world, "add", name)
    authority.revoke(
        {f"{2**158 + number:x}": world.clock.now + YEAR for number in range(clients.MOST_REVOKED - 1)}
    )
    assert ask(world, "revoke", "last")["Revoked"] == 1
    assert "the revocation list is full" in ask(world, "revoke", "orders")["Refused"]
    assert len(world.instance(1).revoked) < 0.7 * 65536


def test_a_restore_in_another_region_knows_the_clients_and_their_revocation() -> None:
    lost = copying()
    lost.grown(1)
    serials = [ask(lost, "add", name)["Serial"] for name in ("orders", "billing")]
    lost.copy_bucket.broken = "the other region is down"
    assert "has not reached copies, so a restore" in ask(lost, "revoke", "orders")["Unfinished"][0]
    assert any("has not reached copies" in text for text in warned(lost))
    lost.copy_bucket.broken = ""
    renew(lost.services())
    assert not any("has not reached" in text for text in warned(lost))
    restored = FakeStack(
        clock=lost.clock,
        settings={"Tls": "on", "ExistingTlsBucketKey": "copies/a.json", "RestoreFrom": "s3://copies/a.db"},
        bucket=FakeBucket(
            key_store={"copies/a.json": lost.copy_bucket.documents[f"{FOLDER}authority.json"]},
            restorations={"s3://copies/a.db": Restoration("s3://copies/a.db", "00", 1, "3.5.0", ())},
        ),
    )
    restored.grown(1)
    assert [refusing(restored, serial) for serial in serials] == [["etcd-1"], []]
    assert ask(restored, "revoke", "billing")["Revoked"] == 1
    restored.set(ClusterSize="2")
    assert restored.bucket.clients(PREFIX).newest == []


def test_the_hourly_copy_does_not_overwrite_a_revocation(monkeypatch: pytest.MonkeyPatch) -> None:
    world = copying()
    world.grown(1)
    serial, write = ask(world, "add", "orders")["Serial"], world.copy_bucket.write

    def late(key: str, body: bytes) -> None:
        if key.endswith("authority.json"):
            monkeypatch.undo()
            ask(world, "revoke", "orders")
        write(key, body)

    monkeypatch.setattr(world.copy_bucket, "write", late)
    renew(world.services())
    assert f'"{serial}": '.encode() in world.copy_bucket.documents[f"{FOLDER}authority.json"]


def test_a_new_certificate_is_copied_at_once() -> None:
    """Otherwise the cluster in another region would accept it, and could not revoke it."""
    world = copying()
    world.grown(1)
    serial = ask(world, "add", "orders")["Serial"]
    assert serial.encode() in world.copy_bucket.documents[f"{FOLDER}authority.json"]


def test_disconnect_restarts_one_member_at_a_time_and_the_leader_last() -> None:
    world = Cluster()
    before = len(world.etcd.history)
    assert ask(world, "disconnect") == {"Restarted": ["etcd-2", "etcd-3", "etcd-1"]}
    assert [line.split()[0] for line in world.etcd.history[before:]] == [
        "restart",
        "restart",
        "lead",
        "restart",
    ]


def test_a_member_that_restarts_slowly_restarts_once(monkeypatch: pytest.MonkeyPatch) -> None:
    world = Cluster()
    order = world.order

    def unanswered(identity: Identity, text: str) -> None:
        order(identity, text)
        raise Retryable("no answer in time")

    monkeypatch.setattr(world, "order", unanswered)
    assert len(ask(world, "disconnect")["Restarted"]) == 3
    assert sum(line.startswith("restart") for line in world.etcd.history) == 3


def test_disconnect_restarts_nobody_while_a_member_is_down_or_the_stack_changes() -> None:
    world = Cluster()
    world.kill(3)
    assert "etcd-3" in ask(world, "disconnect")["Refused"]
    world.restart(3)
    world.stacks.stack = replace(world.stacks.stack, status="UPDATE_IN_PROGRESS")
    assert "while the stack is changed" in ask(world, "disconnect")["Refused"]
    assert not any(line.startswith("restart") for line in world.etcd.history)


def test_disconnect_stops_when_an_update_begins() -> None:
    world = Cluster()
    world.after("restart etcd-2", lambda: world.bucket.write_state(PREFIX, *world.bucket.state(PREFIX)))
    assert "while the stack is changed" in ask(world, "disconnect")["Refused"]
    assert world.etcd.history == ["restart etcd-2"]


def test_a_second_disconnect_is_refused_while_the_first_one_runs() -> None:
    world, answers = Cluster(), []
    world.after("restart etcd-2", lambda: answers.append(ask(world, "disconnect")))
    assert len(ask(world, "disconnect")["Restarted"]) == 3
    assert ["another command restarts the members" in answer["Refused"] for answer in answers] == [True]
    world.etcd.history = []
    assert len(ask(world, "disconnect")["Restarted"]) == 3


def test_only_the_newest_certificate_of_an_application_raises_the_alarm() -> None:
    world = Cluster(1)
    for step in (("add", "orders"), ("add", "gone"), ("revoke", "gone")):
        ask(world, *step)
    world.later(1065 * DAY)
    assert (warned(world), alarms(world)) == ({}, False)
    world.later(2 * DAY)
    command = "etcd-resize client renew orders"
    assert (warned(world), alarms(world)) == ({"the certificate of orders expires in 29 days": command}, True)
    world.later(YEAR)
    assert (warned(world), alarms(world)) == (
        {"the certificate of orders expired on 2029-11-18": command},
        True,
    )
    ask(world, "renew", "orders")
    assert (warned(world), alarms(world)) == ({}, False)


def test_an_earlier_shared_bundle_raises_the_alarm_until_the_user_has_fetched_the_newest() -> None:
    world = Cluster(1)
    for days in (0, 366, 366, 335):
        world.later(days * DAY)
    text = "a shared bundle that clients may have expires in 29 days"
    assert (warned(world), alarms(world)) == ({text: "etcd-resize client renew shared"}, True)
    assert [issued["name"] for issued in ask(world, "list")["Certificates"]] == ["shared"] * 3
    ask(world, "renew", "shared")
    assert (warned(world), alarms(world)) == ({}, False)


def test_status_names_applications_that_the_next_step_of_a_new_authority_would_lock_out() -> None:
    world = Cluster(1)
    for name in ("orders", "forgotten"):
        ask(world, "add", name)
    named = []
    for authorities in ("1,2", "2,1", "2"):
        world.set(TlsAuthorities=authorities)
        named.append([name for name in ("forgotten", "orders") if name in str([*warned(world)])])
        ask(world, "renew", "orders")
    assert named == [["forgotten", "orders"], ["forgotten", "orders"], ["forgotten"]]
    assert [*warned(world)] == ["forgotten cannot connect, because the certificate authority has changed"]


def test_clients_with_the_same_problem_share_one_warning_and_the_headline_counts_them() -> None:
    world = Cluster(1)
    for name in ("a", "b", "c"):
        ask(world, "add", name)
    world.set(TlsAuthorities="1,2")
    assert [*warned(world)] == [
        "3 clients have files from before the last change of TlsAuthorities (a, b, c)"
    ]
    for authorities in ("2,1", "2"):
        world.set(TlsAuthorities=authorities)
    ask(world, "renew", "a")
    text = "2 clients cannot connect, because the certificate authority has changed (b, c)"
    assert warned(world) == {text: "etcd-resize client renew b"}
    report = examine(world.stack())
    assert report
    assert (
        headline("etcd", as_data(report))
        == "etcd works, but 2 clients cannot connect: 1 of 1 members are healthy."
    )


def test_the_most_urgent_client_is_renewed_first() -> None:
    ends = {"a": 20, "b": 10, "c": -1, "d": -2}
    stored = Clients(tuple(Issued(name, name, (100 + days) * DAY, (1,)) for name, days in ends.items()))
    assert [
        (problem.text, problem.command[-1]) for problem in clients.warnings(stored, (1,), 100 * DAY, 30)
    ] == [
        (
            "2 clients cannot connect, because their certificates have expired, the last on 1970-04-10 (c, d)",
            "c",
        ),
        ("2 clients have certificates that expire soon, the first in 10 days (b, a)", "b"),
    ]


def test_only_a_member_without_a_recorded_release_is_said_to_need_a_replacement() -> None:
    world = Cluster()
    ask(world, "add", "orders")
    with away(world, 2):
        assert "replace" not in ask(world, "revoke", "orders")["Unfinished"][0]
    old = [replace(member, settings=()) for member in world.stack().state.members]
    names = {member.identity.address: member.name for member in old}
    (problem,) = clients.unfinished(world.bucket.clients(PREFIX), names, "", old)
    assert "and replace etcd-2, which" in problem.remedy


def test_the_advice_after_a_revocation_keeps_the_kind_of_certificate_and_its_secret() -> None:
    stored = Clients((Issued("k8s", "1", 1.0, (1,), kubernetes=True, secret="etcd/k8s", revoked=True),))
    with pytest.raises(Refused, match=r"run etcd-resize client add k8s --kubernetes --secret etcd/k8s$"):
        clients.current(stored, "k8s")


def test_kubernetes_is_not_told_to_use_the_name_of_an_ordinary_client() -> None:
    stored = Clients((Issued("k8s", "1", 1.0, (1,)),))
    accounts = [Account(name, (name,)) for name in ("k8s", "k8s-2")]
    (problem,) = clients.locked_out(stored, accounts, has_kubernetes=True)
    assert problem.remedy.endswith("client add k8s-3 --kubernetes")
    with pytest.raises(Refused, match="not for Kubernetes: choose another name"):
        clients.check_new(stored, "k8s", (), kubernetes=True)


def test_a_deleted_record_is_a_warning_and_no_empty_list(monkeypatch: pytest.MonkeyPatch) -> None:
    world = Cluster(1)

    def deleted(prefix: str) -> Clients:
        raise Missing(f"{prefix}/clients.json")

    monkeypatch.setattr(world.bucket, "clients", deleted)
    assert warned(world) == {f"the bucket has no {PREFIX}/clients.json": "etcd-resize repair"}
    assert "run etcd-resize repair" in ask(world, "add", "orders")["Refused"]


@pytest.mark.parametrize(
    ("issued", "accounts", "has_kubernetes", "named"),
    [
        ({"orders": False, "billing": False}, {"orders": "orders"}, False, ["billing"]),
        ({"k8s": True}, {"k8s": "root"}, True, []),
        ({"k8s": True}, {"k8s": "k8s"}, True, ["k8s"]),
        ({"k8s": True}, {}, False, ["k8s"]),
        ({"k8s": False}, {"k8s": "k8s"}, True, ["Kubernetes"]),
    ],
)
def test_who_would_be_locked_out(
    issued: dict[str, bool], accounts: dict[str, str], *, has_kubernetes: bool, named: list[str]
) -> None:
    stored = Clients(tuple(Issued(name, name, 1.0, (1,), kubernetes) for name, kubernetes in issued.items()))
    users = [Account(name, (role,)) for name, role in accounts.items()]
    problems = clients.locked_out(stored, users, has_kubernetes=has_kubernetes)
    assert [problem.text.split()[0] for problem in problems] == named
