"""Test how client certificates are issued, renewed and revoked, including crashes and concurrent commands."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace

import pytest

from etcd_resize.certificates import revocation
from etcd_resize.errors import Missing, Refused, Retryable
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.maintenance.renewal import renew_certificates_of_all_stacks
from etcd_resize.maintenance.report.document import serialize_report
from etcd_resize.maintenance.report.metrics import build_metrics, select_metrics_needed_by_alarms
from etcd_resize.model.certificates.client_registry import ClientRegistry, IssuedCertificate
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import RestoreSnapshot
from etcd_resize.planning.access import clients
from etcd_resize.planning.access.users import UserAccount
from etcd_resize.resources.settings import validation
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.builders.situations import format_headline
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.fakes.stacks.certificates import (
    DAY_SECONDS,
    YEAR_SECONDS,
    TlsCluster,
    find_rejecting_members,
    invoke_action,
    parse_certificate,
)
from tests.support.fakes.stacks.crashes import CrashInjector, Killed, take_over_stack_lock
from tests.support.fakes.stacks.offsite_copies import COPY_PREFIX, create_stack_with_copy_bucket
from tests.support.fakes.stacks.stack import FakeStack


def collect_warnings(world: FakeStack) -> dict[str, str]:
    """Return the warnings of the health report, as a mapping from their text to the suggested command."""
    report = check_cluster_health(world.stack())
    assert report
    return {problem.text: problem.command for problem in report.warnings}


def is_expiry_alarm_firing(world: FakeStack) -> bool:
    report = check_cluster_health(world.stack())
    assert report
    return "CertificateDays" in {
        metric.name for metric in select_metrics_needed_by_alarms(build_metrics(report))
    }


@contextmanager
def make_unreachable(world: TlsCluster, number: int) -> Iterator[None]:
    """Make the instance of a member unreachable for the duration of the context."""
    machine = world.find_instance(number)
    (instance,) = (name for name, candidate in world.machines.items() if candidate is machine)
    del world.machines[instance]
    yield
    world.machines[instance] = machine


ALL_MEMBERS = ["etcd-1", "etcd-2", "etcd-3"]


def test_client_certificate_has_no_common_name_and_its_key_is_not_stored() -> None:
    world = TlsCluster(1)
    files = invoke_action(world, "add", "orders")["Files"]
    certificate = parse_certificate(files["client.pem"])
    assert certificate.subject.rfc4514_string() == "OU=orders,O=client"
    certificate.verify_directly_issued_by(parse_certificate(files["ca.pem"]))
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
    world = TlsCluster(1)
    for step in (("add", "orders"), ("add", "gone"), ("revoke", "gone")):
        assert "Refused" not in invoke_action(world, *step)
    before = dict(world.bucket.issued), dict(world.bucket.key_store)
    assert reason in invoke_action(world, action, name, **more)["Refused"]
    assert (world.bucket.issued, world.bucket.key_store) == before


@pytest.mark.parametrize("action", ["add", "list", "renew", "revoke"])
def test_a_cluster_without_tls_has_no_certificates(action: str) -> None:
    world = FakeStack()
    world.create_cluster(1)
    assert "a cluster without TLS has no certificates" in invoke_action(world, action, "orders")["Refused"]


def test_revoked_name_gets_new_certificate_while_old_one_stays_revoked() -> None:
    world = TlsCluster()
    first = invoke_action(world, "add", "orders")["Serial"]
    invoke_action(world, "revoke", "orders")
    second = invoke_action(world, "add", "orders")["Serial"]
    world.send_cluster_event([*world.stack_members, world.launch_member("etcd-4")], "grow")
    assert (find_rejecting_members(world, first), find_rejecting_members(world, second)) == (
        [*ALL_MEMBERS, "etcd-4"],
        [],
    )


@pytest.mark.parametrize(
    ("first", "second", "valid"),
    [
        (("add", "new"), ("add", "new"), {"orders": 1, "new": 1}),
        (("add", "new"), ("add", "other"), {"orders": 1, "new": 1, "other": 1}),
        (("renew", "orders"), ("revoke", "orders"), {}),
        (("revoke", "orders"), ("renew", "orders"), {}),
    ],
)
def test_concurrent_commands_leave_registry_consistent(
    first: tuple[str, str], second: tuple[str, str], valid: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    world = TlsCluster(1)
    invoke_action(world, "add", "orders")

    def write_after_concurrent_command(*_: object) -> bool:
        monkeypatch.undo()
        assert "Refused" not in invoke_action(world, *second)
        return False

    monkeypatch.setattr(world.bucket, "write_client_certificate_registry", write_after_concurrent_command)
    invoke_action(world, *first)
    stored = world.bucket.read_client_certificate_registry(STATE_PREFIX)
    assert {
        issued.name: len(stored.find_unrevoked_certificates(issued.name))
        for issued in stored.newest_certificates
    } == valid
    assert all(find_rejecting_members(world, serial) for serial in stored.revoked_serials)


def test_an_interrupted_revocation_is_reported_and_finished_within_the_hour() -> None:
    def revoke_with_crash(survived_changes: int) -> int:
        world = TlsCluster()
        serial = invoke_action(world, "add", "orders")["Serial"]
        world.crash_injector = CrashInjector(survived_changes)
        with suppress(Killed):
            invoke_action(world, "revoke", "orders")
        changes_made = world.crash_injector.changes_made
        assert find_rejecting_members(world, serial) == ALL_MEMBERS or collect_warnings(world)
        world.advance_and_renew(3600)
        assert (find_rejecting_members(world, serial), collect_warnings(world)) == (ALL_MEMBERS, {})
        return changes_made

    changes = revoke_with_crash(-1)
    assert changes >= 6
    for survived_changes in range(1, changes + 1):
        revoke_with_crash(survived_changes)


def test_member_is_reported_until_it_receives_crl() -> None:
    world = TlsCluster()
    serial = invoke_action(world, "add", "orders")["Serial"]
    text = "the revocation list has not reached etcd-2, where revoked certificates still work"
    with make_unreachable(world, 2):
        assert invoke_action(world, "revoke", "orders")["Unfinished"][0].startswith(text)
        with make_unreachable(world, 3):  # This member already has the revocation list.
            world.advance_and_renew(3600)
        assert invoke_action(world, "revoke", "orders")["Unfinished"][0].startswith(text)
    assert (find_rejecting_members(world, serial), collect_warnings(world)) == (
        ["etcd-1", "etcd-3"],
        {text: "etcd-resize repair"},
    )
    assert invoke_action(world, "revoke", "orders") == {"Revoked": 0, "Unfinished": []}
    assert (find_rejecting_members(world, serial), collect_warnings(world)) == (ALL_MEMBERS, {})


def test_foreign_member_is_reported_as_missing_crl() -> None:
    world = TlsCluster(2)
    world.etcd.connect([world.etcd.members[0].client_urls[0]]).add_learner("https://10.9.9.9:2380")
    invoke_action(world, "add", "orders")
    assert "has not reached 10.9.9.9," in invoke_action(world, "revoke", "orders")["Unfinished"][0]
    assert any("has not reached 10.9.9.9," in text for text in collect_warnings(world))
    assert "not launched 10.9.9.9, which" in invoke_action(world, "revoke", "orders")["Unfinished"][0]


@pytest.mark.parametrize(
    "capacity", [900, pytest.param(clients.MAX_REVOKED_CERTIFICATES, marks=pytest.mark.long)]
)
def test_full_crl_fits_into_agent_command_and_foreign_members_do_not_lower_the_limit(
    monkeypatch: pytest.MonkeyPatch, capacity: int
) -> None:
    monkeypatch.setattr(clients, "MAX_REVOKED_CERTIFICATES", capacity)
    world = TlsCluster(1)
    prefix = world.stack().prefix
    state, version = world.bucket.read_state(prefix)
    response = dict(state.response) | {"Endpoints": f"{state.endpoints[0]},https://10.9.9.9:2379"}
    world.bucket.write_state(prefix, replace(state, response=tuple(response.items())), version)
    authority = world.stack().authority
    assert authority
    for name in ("last", "orders"):
        invoke_action(world, "add", name)
    revocation.revoke_certificates(
        authority, {f"{2**158 + number:x}": world.clock.now + YEAR_SECONDS for number in range(capacity - 1)}
    )
    assert invoke_action(world, "revoke", "last")["Revoked"] == 1
    assert "the revocation list is full" in invoke_action(world, "revoke", "orders")["Refused"]
    assert len(world.find_instance(1).revoked) < 0.7 * 2**20


def test_restore_in_another_region_keeps_clients_and_revocations() -> None:
    lost = create_stack_with_copy_bucket()
    lost.create_cluster(1)
    serials = [invoke_action(lost, "add", name)["Serial"] for name in ("orders", "billing")]
    lost.copy_bucket.broken = "the other region is down"
    assert "has not reached copies, so a restore" in invoke_action(lost, "revoke", "orders")["Unfinished"][0]
    assert any("has not reached copies" in text for text in collect_warnings(lost))
    lost.copy_bucket.broken = ""
    renew_certificates_of_all_stacks(lost.create_services())
    assert not any("has not reached" in text for text in collect_warnings(lost))
    restored = FakeStack(
        clock=lost.clock,
        settings={"Tls": "on", "ExistingTlsBucketKey": "copies/a.json", "RestoreFrom": "s3://copies/a.db"},
        bucket=FakeBucket(
            key_store={"copies/a.json": lost.copy_bucket.documents[f"{COPY_PREFIX}authority.json"]},
            restorations={"s3://copies/a.db": RestoreSnapshot("s3://copies/a.db", "00", 1, "3.5.0", ())},
        ),
    )
    restored.create_cluster(1)
    assert [find_rejecting_members(restored, serial) for serial in serials] == [["etcd-1"], []]
    assert invoke_action(restored, "revoke", "billing")["Revoked"] == 1
    restored.send_settings_event(ClusterSize="2")
    assert restored.bucket.read_client_certificate_registry(STATE_PREFIX).newest_certificates == []


def test_the_hourly_copy_does_not_overwrite_a_revocation(monkeypatch: pytest.MonkeyPatch) -> None:
    world = create_stack_with_copy_bucket()
    world.create_cluster(1)
    serial, write = invoke_action(world, "add", "orders")["Serial"], world.copy_bucket.write_object

    def write_after_revocation(key: str, body: bytes) -> None:
        if key.endswith("authority.json"):
            monkeypatch.undo()
            invoke_action(world, "revoke", "orders")
        write(key, body)

    monkeypatch.setattr(world.copy_bucket, "write_object", write_after_revocation)
    renew_certificates_of_all_stacks(world.create_services())
    assert f'"{serial}": '.encode() in world.copy_bucket.documents[f"{COPY_PREFIX}authority.json"]


def test_new_certificate_is_copied_immediately() -> None:
    """Without the copy, a cluster restored in another region would accept the certificate but could not revoke it."""
    world = create_stack_with_copy_bucket()
    world.create_cluster(1)
    serial = invoke_action(world, "add", "orders")["Serial"]
    assert serial.encode() in world.copy_bucket.documents[f"{COPY_PREFIX}authority.json"]


def test_disconnect_restarts_one_member_at_a_time_and_the_leader_last() -> None:
    world = TlsCluster()
    before = len(world.etcd.history)
    assert invoke_action(world, "disconnect") == {"Restarted": ["etcd-2", "etcd-3", "etcd-1"]}
    assert [line.split()[0] for line in world.etcd.history[before:]] == [
        "restart",
        "restart",
        "lead",
        "restart",
    ]


def test_slowly_restarting_member_is_restarted_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    world = TlsCluster()
    order = world.send_command

    def send_and_time_out(identity: Identity, text: str) -> None:
        order(identity, text)
        raise Retryable("no answer in time")

    monkeypatch.setattr(world, "send_command", send_and_time_out)
    assert len(invoke_action(world, "disconnect")["Restarted"]) == 3
    assert sum(line.startswith("restart") for line in world.etcd.history) == 3


def test_disconnect_is_refused_while_member_is_down_or_stack_is_updating() -> None:
    world = TlsCluster()
    world.kill(3)
    assert "etcd-3" in invoke_action(world, "disconnect")["Refused"]
    world.restart(3)
    world.stacks.stack = replace(world.stacks.stack, status="UPDATE_IN_PROGRESS")
    assert "while the stack is being updated" in invoke_action(world, "disconnect")["Refused"]
    assert not any(line.startswith("restart") for line in world.etcd.history)


def test_disconnect_stops_when_an_update_begins() -> None:
    world = TlsCluster()
    world.call_after_change(
        "restart etcd-2",
        lambda: take_over_stack_lock(world),
    )
    assert "while the stack is being updated" in invoke_action(world, "disconnect")["Refused"]
    assert world.etcd.history == ["restart etcd-2"]


def test_a_second_disconnect_is_refused_while_the_first_one_runs() -> None:
    world, answers = TlsCluster(), []
    world.call_after_change("restart etcd-2", lambda: answers.append(invoke_action(world, "disconnect")))
    assert len(invoke_action(world, "disconnect")["Restarted"]) == 3
    assert [
        "the disconnection of revoked clients is restarting" in answer["Refused"] for answer in answers
    ] == [True]
    world.etcd.history = []
    assert len(invoke_action(world, "disconnect")["Restarted"]) == 3


def test_newest_certificate_raises_the_alarm_even_after_its_expiry() -> None:
    world = TlsCluster(1)
    for step in (("add", "orders"), ("add", "gone"), ("revoke", "gone")):
        invoke_action(world, *step)
    world.advance_and_renew(1065 * DAY_SECONDS)
    assert (collect_warnings(world), is_expiry_alarm_firing(world)) == ({}, False)
    world.advance_and_renew(2 * DAY_SECONDS)
    command = "etcd-resize client renew orders"
    assert (collect_warnings(world), is_expiry_alarm_firing(world)) == (
        {"the certificate of orders expires in 29 days": command},
        True,
    )
    world.advance_and_renew(YEAR_SECONDS)
    assert (collect_warnings(world), is_expiry_alarm_firing(world)) == (
        {"the certificate of orders expired on 2029-11-18": command},
        True,
    )
    invoke_action(world, "renew", "orders")
    assert (collect_warnings(world), is_expiry_alarm_firing(world)) == ({}, False)


def test_older_certificate_raises_the_alarm_until_it_is_revoked_or_has_expired() -> None:
    world = TlsCluster(1)
    for name in ("billing", "orders"):
        invoke_action(world, "add", name)
    world.advance_and_renew(1065 * DAY_SECONDS)
    for name in ("billing", "orders", "shared"):
        invoke_action(world, "renew", name)
    assert (collect_warnings(world), is_expiry_alarm_firing(world)) == ({}, False)

    world.advance_and_renew(2 * DAY_SECONDS)
    report = check_cluster_health(world.stack())
    assert report
    assert list(map(str, report.warnings)) == [
        (
            "older certificates that billing, orders may still use expire soon, the first in 29 days: install the new"
            " files, and then run etcd-resize client revoke billing --old, etcd-resize client revoke orders --old"
        )
    ]

    invoke_action(world, "revoke", "billing", old=True)
    assert (collect_warnings(world), is_expiry_alarm_firing(world)) == (
        {"an older certificate that orders may still use expires in 29 days": ""},
        True,
    )

    world.advance_and_renew(30 * DAY_SECONDS)
    assert (collect_warnings(world), is_expiry_alarm_firing(world)) == ({}, False)


def test_certificate_that_the_last_release_has_renewed_gives_a_warning_and_no_alarm() -> None:
    world = TlsCluster(1)
    invoke_action(world, "add", "orders")
    world.advance_and_renew(1067 * DAY_SECONDS)
    for name in ("orders", "shared"):
        invoke_action(world, "renew", name)
    assert is_expiry_alarm_firing(world)

    registry = world.bucket.read_client_certificate_registry(STATE_PREFIX)
    unmarked = tuple(replace(issued, alarms_after_renewal=False) for issued in registry.certificates)
    world.bucket.write_client_certificate_registry(STATE_PREFIX, ClientRegistry(unmarked))
    warnings = {"an older certificate that orders may still use expires in 29 days": ""}
    assert (collect_warnings(world), is_expiry_alarm_firing(world)) == (warnings, False)

    # The next renewal concerns only the certificate that it replaces.
    invoke_action(world, "renew", "orders")
    assert (collect_warnings(world), is_expiry_alarm_firing(world)) == (warnings, False)


def test_renewal_of_the_only_client_keeps_the_alarm_for_its_older_certificate() -> None:
    older = IssuedCertificate("orders", "a", 10 * DAY_SECONDS, (1,))
    newer = IssuedCertificate("orders", "b", 1000 * DAY_SECONDS, (1,))

    registry = clients.add_certificate_and_prune_expired(ClientRegistry((older,)), newer, now=0)

    assert min(clients.compute_days_until_expiry(registry, (1,), now=0).values()) == 10


def test_no_warning_advises_revoking_the_only_certificate_that_works() -> None:
    older = IssuedCertificate("orders", "a", 10 * DAY_SECONDS, (1,))
    untrusted = IssuedCertificate("orders", "b", 1000 * DAY_SECONDS, (2, 1))

    (warning,) = clients.find_certificate_warnings(ClientRegistry((older, untrusted)), (1,), now=0, limit=30)

    assert warning.command == "etcd-resize client renew orders"


def test_expiring_shared_bundle_raises_alarm_until_user_fetches_newest() -> None:
    world = TlsCluster(1)
    for days in (0, 366, 366, 335):
        world.advance_and_renew(days * DAY_SECONDS)
    text = "a shared bundle that clients may still use expires in 29 days"
    assert (collect_warnings(world), is_expiry_alarm_firing(world)) == (
        {text: "etcd-resize client renew shared"},
        True,
    )
    assert [issued["name"] for issued in invoke_action(world, "list")["Certificates"]] == ["shared"] * 3
    invoke_action(world, "renew", "shared")
    assert (collect_warnings(world), is_expiry_alarm_firing(world)) == ({}, False)


@pytest.fixture
def _unchecked_ca_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a change of the CA lock out clients, as a rollback or the previous release can."""
    monkeypatch.setattr(validation, "check_requested_authorities", lambda *_: None)


@pytest.mark.usefixtures("_unchecked_ca_changes")
def test_status_lists_clients_that_next_ca_rotation_step_would_lock_out() -> None:
    world = TlsCluster(1)
    for name in ("orders", "forgotten"):
        invoke_action(world, "add", name)
    named = []
    for authorities in ("1,2", "2,1", "2"):
        world.send_settings_event(TlsAuthorities=authorities)
        named.append([name for name in ("forgotten", "orders") if name in str([*collect_warnings(world)])])
        invoke_action(world, "renew", "orders")
    assert named == [["forgotten", "orders"], ["forgotten", "orders"], ["forgotten"]]
    assert [*collect_warnings(world)] == [
        "forgotten cannot connect, because the certificate authority has changed"
    ]


@pytest.mark.usefixtures("_unchecked_ca_changes")
def test_clients_with_the_same_problem_share_one_warning_and_the_headline_counts_them() -> None:
    world = TlsCluster(1)
    for name in ("a", "b", "c"):
        invoke_action(world, "add", name)
    world.send_settings_event(TlsAuthorities="1,2")
    assert [*collect_warnings(world)] == [
        "3 clients have files from before the last change of TlsAuthorities (a, b, c)"
    ]
    for authorities in ("2,1", "2"):
        world.send_settings_event(TlsAuthorities=authorities)
    invoke_action(world, "renew", "a")
    text = "2 clients cannot connect, because the certificate authority has changed (b, c)"
    assert collect_warnings(world) == {text: "etcd-resize client renew b"}
    report = check_cluster_health(world.stack())
    assert report
    assert (
        format_headline(serialize_report(report))
        == "etcd works, but 2 clients cannot connect: 1 of 1 members are healthy."
    )


def test_the_most_urgent_client_is_renewed_first() -> None:
    ends = {"a": 20, "b": 10, "c": -1, "d": -2}
    stored = ClientRegistry(
        tuple(IssuedCertificate(name, name, (100 + days) * DAY_SECONDS, (1,)) for name, days in ends.items())
    )
    assert [
        (problem.text, problem.command[-1])
        for problem in clients.find_certificate_warnings(stored, (1,), 100 * DAY_SECONDS, 30)
    ] == [
        (
            "2 clients cannot connect, because their certificates have expired, the last on 1970-04-10 (c, d)",
            "c",
        ),
        ("2 clients have certificates that expire soon, the first in 10 days (b, a)", "b"),
    ]


def test_the_advice_after_a_revocation_keeps_the_kind_of_certificate_and_its_secret() -> None:
    stored = ClientRegistry(
        (IssuedCertificate("k8s", "1", 1.0, (1,), kubernetes=True, secret="etcd/k8s", revoked=True),)
    )
    with pytest.raises(Refused, match=r"run etcd-resize client add k8s --kubernetes --secret etcd/k8s$"):
        clients.require_unrevoked_certificates(stored, "k8s")


def test_kubernetes_is_not_told_to_use_the_name_of_an_ordinary_client() -> None:
    stored = ClientRegistry((IssuedCertificate("k8s", "1", 1.0, (1,)),))
    accounts = [UserAccount(name, (name,)) for name in ("k8s", "k8s-2")]
    (problem,) = clients.find_clients_that_auth_would_lock_out(stored, accounts, has_kubernetes=True)
    assert problem.remedy.endswith("client add k8s-3 --kubernetes")
    with pytest.raises(Refused, match="not for Kubernetes: choose another name"):
        clients.check_new_client_name(stored, "k8s", (), kubernetes=True)


def test_deleted_registry_is_reported_instead_of_treated_as_empty(monkeypatch: pytest.MonkeyPatch) -> None:
    world = TlsCluster(1)

    def raise_missing(prefix: str) -> ClientRegistry:
        raise Missing(f"{prefix}/clients.json")

    monkeypatch.setattr(world.bucket, "read_client_certificate_registry", raise_missing)
    assert collect_warnings(world) == {f"the bucket has no {STATE_PREFIX}/clients.json": "etcd-resize repair"}
    assert "run etcd-resize repair" in invoke_action(world, "add", "orders")["Refused"]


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
def test_clients_without_suitable_etcd_user_are_reported_as_locked_out(
    issued: dict[str, bool], accounts: dict[str, str], *, has_kubernetes: bool, named: list[str]
) -> None:
    stored = ClientRegistry(
        tuple(IssuedCertificate(name, name, 1.0, (1,), kubernetes) for name, kubernetes in issued.items())
    )
    users = [UserAccount(name, (role,)) for name, role in accounts.items()]
    problems = clients.find_clients_that_auth_would_lock_out(stored, users, has_kubernetes=has_kubernetes)
    assert [problem.text.split()[0] for problem in problems] == named


def test_only_restarts_that_the_stack_did_not_make_count_as_dropouts() -> None:
    world = TlsCluster()

    def count_dropouts_after_restart() -> list[int]:
        for member in world.etcd.members:
            world.etcd.metrics[member.id] = {"started_at": world.clock.now}
        world.clock.now += 60
        report = check_cluster_health(world.stack(), None, None)
        assert report
        return [len(member.dropouts) for member in report.observed.history.members.values()]

    count_dropouts_after_restart()
    for _ in range(3):
        assert len(invoke_action(world, "disconnect")["Restarted"]) == 3
        assert count_dropouts_after_restart() == [0, 0, 0]
    world.clock.now += 300
    assert count_dropouts_after_restart() == [1, 1, 1]
