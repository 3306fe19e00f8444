"""Test that ``status`` names the cause for which the health function has evidence, and no other."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest

from etcd_resize.certificates import pki
from etcd_resize.errors import Refused, Retryable
from etcd_resize.maintenance.report.document import serialize_report
from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.health.history import MemberHistory
from etcd_resize.model.instance_status import (
    NO_PEER_ERROR,
    NOT_ADDED_ERROR,
    REMOVED_ERROR,
    UNKNOWN,
    UNREACHABLE,
)
from etcd_resize.model.membership import Health
from etcd_resize.model.probes.member_metrics import MemberMetrics
from etcd_resize.planning.health.evidence import MemberEvidence, collect_figures
from etcd_resize.planning.rules import RequestedChange, preflight_check
from etcd_resize_cli.diagnosis.findings import choose_next_command
from etcd_resize_cli.diagnosis.ranking import diagnose_problems
from tests.support.checkout.doc_pages import read_commands_inline
from tests.support.fakes.builders.situations import format_headline, parse_situation
from tests.support.fakes.services import etcd as fake_etcd
from tests.support.fakes.services.etcd import FakeGateway
from tests.support.fakes.stacks.failure_scenarios import MonitoredStack, slow_down_third_member

MIB, GIB = 1024**2, 1024**3
FULL_DISK = {"disk_free_bytes": 0, "disk_total_bytes": 20 * GIB}
DAMAGED_LOG = {"fatal_error": "walpb: crc mismatch"}
RESTART, REPLACE, REPAIR = "etcd-resize restart etcd-2", "etcd-resize replace etcd-2", "etcd-resize repair"
BLAMED_WITHOUT_EVIDENCE = ("security group", "volume is slow", "network between")


@pytest.fixture
def world() -> MonitoredStack:
    return MonitoredStack()


def run_status(world: MonitoredStack, *instances: MemberInstance) -> tuple[str, str]:
    """Return the headline and problems that ``status`` prints, and the command that it suggests."""
    report = serialize_report(world.build_health_report())
    problems = diagnose_problems(parse_situation(report, instances, parameters={"InstanceType": "t4g.small"}))
    return "\n".join([format_headline(report), *map(str, problems)]), choose_next_command(problems)


@pytest.mark.parametrize(
    ("answer", "text", "command"),
    [
        (FULL_DISK, "its disk is full (0 MiB of 20,480 MiB free)", REPLACE),
        ({"disk_free_inodes": 0}, "its disk is full (0 inodes free)", REPLACE),
        ({**FULL_DISK, **DAMAGED_LOG}, 'MiB free), and etcd has exited with "walpb: crc mismatch"', REPLACE),
        ({"disk_read_only": True}, "its disk is read-only", RESTART),
        (DAMAGED_LOG, 'etcd has exited with "walpb: crc mismatch"', REPLACE),
        ({**DAMAGED_LOG, "memory_kills": 1}, "etcd-2: etcd has exited with", REPLACE),
        ({"fatal_error": "a\x1b[2J\nb"}, r'etcd has exited with "a\x1b[2J b"', REPLACE),
        ({"port_conflict": "nginx uses port 2379"}, "(nginx uses port 2379)", REPLACE),
        ({"fatal_error": "permission denied", "has_wrong_permissions": True}, "the wrong owner", RESTART),
        ({"memory_kills": 4}, "has killed etcd 4 times", f"{REPLACE} InstanceType=t4g.medium"),
        (
            {"memory_kills": 4, "fatal_error": "member count is unequal"},
            "has killed etcd 4 times",
            f"{REPLACE} InstanceType=t4g.medium",
        ),
        ({"memory_kills": 1, "etcd_uptime_seconds": 3000}, "the cause is unknown", RESTART),
        ({"open_files": 1024, "max_open_files": 1024}, "1,024 of its 1,024 file descriptors", RESTART),
        ({"fatal_error": ""}, "has logged no fatal error, so the cause is unknown", RESTART),
        (
            {"etcd_uptime_seconds": 90},
            "for 90 s, but does not answer at port 2379, and the cause is unknown",
            RESTART,
        ),
        ({"state": UNREACHABLE}, "does not answer either, so the cause is unknown", RESTART),
        ({"state": UNKNOWN}, "no usable answer, so the cause is unknown", RESTART),
        ({"state": UNKNOWN, "last_message": "cannot read /d: Input/output error"}, "its disk fails", RESTART),
        ({"last_message": "main.go:31"}, "the cause is unknown", RESTART),
    ],
)
def test_cause_of_one_dead_member_decides_between_restart_and_replacement(
    world: MonitoredStack, answer: dict[str, Any], text: str, command: str
) -> None:
    world.stop_etcd(2, **answer)
    printed, suggested = run_status(world)
    assert text in printed
    assert suggested == command
    assert not any(guess in printed for guess in BLAMED_WITHOUT_EVIDENCE)


def test_program_that_answers_at_a_taken_port_does_not_hide_the_cause(
    world: MonitoredStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.stop_etcd(2, port_conflict="etcd of other.service uses port 2379")
    monkeypatch.setattr(fake_etcd, "DOWN", Health(serving=False, problem="TLS: the member does not use TLS"))
    printed, command = run_status(world)
    assert ("etcd-2: another program has taken its port" in printed, command) == (True, REPLACE)

    def find_two_clusters(*_: object) -> None:
        raise Refused("the endpoints belong to different clusters", "")

    monkeypatch.setattr(FakeGateway, "observe_cluster", find_two_clusters)
    assert [(cause.member, cause.kind) for cause in world.build_health_report().observed.causes] == [
        ("etcd-2", "port")
    ]


def test_stopped_instance_is_not_called_an_unknown_cause(world: MonitoredStack) -> None:
    world.stop_etcd(2, state=UNREACHABLE)
    printed, command = run_status(world, MemberInstance("etcd-2", "10.0.0.3", "i-2", "stopped"))
    assert ("unknown" in printed, command) == (False, RESTART)


@pytest.mark.parametrize("seconds_since_restart", [300.0, float("inf")])
@pytest.mark.parametrize(("state", "expected_command"), [("terminated", ""), ("stopped", RESTART)])
def test_firewalled_member_that_the_quorum_needs_is_neither_restarted_nor_replaced(
    world: MonitoredStack, state: str, expected_command: str, seconds_since_restart: float
) -> None:
    world.stop_etcd(2, state=UNREACHABLE)
    world.etcd.hidden.add(world.etcd.members[2].id)
    _, (dead_address,), (hidden_address,) = (member.hosts for member in world.etcd.members)
    printed, command = run_status(
        world,
        MemberInstance("etcd-2", dead_address, "i-2", state),
        MemberInstance("etcd-3", hidden_address, "i-3", "running", seconds_since_restart),
    )
    assert "so etcd-3 is running, although it does not answer the stack's functions" in printed
    assert command == expected_command


def test_quorum_is_unknown_if_no_member_answers(world: MonitoredStack) -> None:
    world.stop_etcd(1, 2, 3, state=UNREACHABLE)
    printed, command = run_status(world)
    assert "etcd-1, etcd-2, etcd-3: the agent on the instance does not answer either" in printed
    assert printed.startswith("It is unknown whether etcd works")
    assert "If that succeeds, check that the security group" in printed
    assert ("cannot write" in printed, command) == (False, REPAIR)


@pytest.mark.parametrize(
    ("error", "has_joined"), [(NO_PEER_ERROR, False), (NOT_ADDED_ERROR, False), (REMOVED_ERROR, True)]
)
def test_member_that_the_cluster_does_not_list_does_not_hold_up_a_repair(
    world: MonitoredStack, error: str, *, has_joined: bool
) -> None:
    world.stop_etcd(1, etcd_uptime_seconds=400)
    world.stop_etcd(2, state=UNREACHABLE)
    world.stop_etcd(3, joined=has_joined, fatal_error=error)
    members = world.build_health_report().observed.state.members
    instances = [
        MemberInstance(managed.name, managed.identity.address, managed.instance, state)
        for managed, state in zip(members, ("running", "terminated", "running"), strict=True)
    ]

    printed, command = run_status(world, *instances)

    assert "remove the reported cause first" not in printed
    assert command == REPAIR


def test_quorum_is_unknown_if_the_only_member_that_was_not_removed_is_silent(world: MonitoredStack) -> None:
    world.stop_etcd(1, 2, joined=True, fatal_error=REMOVED_ERROR)
    world.stop_etcd(3, state=UNREACHABLE)

    printed, _ = run_status(world)

    assert printed.startswith("It is unknown whether etcd works")


def test_full_disks_on_all_members_need_room_and_no_rebuild(world: MonitoredStack) -> None:
    world.stop_etcd(1, 2, 3, **FULL_DISK)
    printed, command = run_status(world)
    assert "etcd-1, etcd-2, etcd-3: its disk is full" in printed
    assert command == ""
    assert world.collect_cluster_metrics()["DisksLow"] == 3


def test_members_that_are_down_for_different_reasons_each_get_their_own(world: MonitoredStack) -> None:
    world.stop_etcd(1, **FULL_DISK)
    world.stop_etcd(2, **DAMAGED_LOG)
    world.stop_etcd(3, port_conflict="nginx uses port 2380")
    printed, command = run_status(world)
    for text in ("etcd-1: its disk is full", "etcd-2: etcd has exited", "etcd-3: another program"):
        assert text in printed
    assert command == "", "two members with intact data are a quorum"
    world.stop_etcd(3, **DAMAGED_LOG)
    assert run_status(world)[1] == REPAIR


@pytest.mark.parametrize(
    ("answer", "command"),
    [
        ({"fatal_error": "an error of a future etcd"}, ""),
        ({"fatal_error": "panic: open db: operation not permitted"}, ""),
        ({"fatal_error": "open db: permission denied"}, ""),
        ({"fatal_error": "open db: permission denied", "has_wrong_permissions": True}, REPAIR),
        ({"fatal_error": "fatal error: fault"}, REPAIR),
    ],
)
def test_unrecognized_error_does_not_count_as_lost_data(
    world: MonitoredStack, answer: dict[str, Any], command: str
) -> None:
    world.stop_etcd(2, 3, **answer)
    printed, suggested = run_status(world)
    assert suggested == command
    assert ("Nothing shows that the data of etcd-2, etcd-3 is damaged" in printed) == (not command)


def test_followers_that_cannot_reach_each_other_make_the_leader_indispensable(world: MonitoredStack) -> None:
    world.cut_links((2, 3))
    printed, command = run_status(world)
    assert "something is wrong" in printed
    assert (
        "etcd-2 and etcd-3 cannot reach each other. The cluster loses its quorum if etcd-1 fails" in printed
    )
    assert command == ""


def test_dropped_packets_between_healthy_followers_are_found_by_their_agents(world: MonitoredStack) -> None:
    world.agent_answers = {
        "etcd-2": {"stalled_peers": ("10.0.0.4",)},
        "etcd-3": {"stalled_peers": ("10.0.0.3",)},
    }
    assert "etcd-2 and etcd-3 cannot reach each other" in run_status(world)[0]


def test_isolated_member_is_not_called_slow(world: MonitoredStack) -> None:
    slow_down_third_member(world)
    world.cut_links((1, 3), (2, 3))
    printed, command = run_status(world)
    assert "etcd-3 is cut off from etcd-1 and etcd-2" in printed
    assert ("slow" in printed, command) == (False, "etcd-resize replace etcd-3")


@pytest.mark.parametrize("needs_login", [False, True])
def test_closed_peer_port_is_named_and_no_repair_is_suggested(
    world: MonitoredStack, monkeypatch: pytest.MonkeyPatch, *, needs_login: bool
) -> None:
    """With authentication, no member reports its status without a quorum, but each still serves its metrics."""

    def refuse_login(*_: object) -> None:
        raise Retryable("no endpoint answers: resizer cannot log in, which needs a quorum")

    world.cut_links((1, 2), (1, 3), (2, 3))
    world.etcd.elects_at = float("inf")
    if needs_login:
        monkeypatch.setattr(FakeGateway, "observe_cluster", refuse_login)
    printed, command = run_status(world)
    assert "etcd-1, etcd-2 and etcd-3 cannot reach each other: allow TCP port 2380" in printed
    assert command == ""


def test_volume_is_blamed_only_after_slow_fsyncs(world: MonitoredStack) -> None:
    slow_down_third_member(world)
    counters = world.etcd.metrics[world.etcd.members[2].id] = {"started_at": -1e6, "slow_fsyncs": 70}
    assert "etcd-3 responds too slowly, and the cause is unknown" in run_status(world)[0], "they may be old"
    counters["slow_fsyncs"] = 78
    printed, command = run_status(world)
    assert printed.count("volume") == printed.count("volume is slow (8 fsyncs took more than 256 ms") + 1 == 2
    assert command == "etcd-resize replace etcd-3"


@pytest.mark.parametrize(
    ("recent", "metrics", "expected"),
    [((), MemberMetrics(member_id=1), 0), ((), None, None), (((0.0, 8),), None, 8)],
)
def test_only_current_metrics_prove_that_no_fsync_was_slow(
    recent: tuple[tuple[float, int], ...], metrics: MemberMetrics | None, expected: int | None
) -> None:
    history = MemberHistory(slow_fsyncs=70, new_slow_fsyncs=recent)
    member = MemberEvidence("etcd-1", metrics=metrics, history=history)
    assert collect_figures(member).slow_fsyncs == expected


@pytest.mark.parametrize(
    ("answer", "text", "command"),
    [
        (
            {"disk_free_bytes": 2 * GIB, "disk_total_bytes": 20 * GIB},
            "etcd-2 has 2,048 MiB of 20,480",
            REPLACE,
        ),
        ({"root_disk_free_bytes": MIB, "root_disk_total_bytes": 8 * GIB}, "free on the root volume", REPLACE),
        ({"root_disk_free_inodes": 5}, "5 inodes free on the root volume", REPLACE),
        ({"disk_read_only": True}, "the disk of etcd-2 is read-only", REPLACE),
        (
            {"memory_kills": 1},
            "etcd-2 runs again, but the kernel has killed etcd once",
            "etcd-resize replace --all InstanceType=t4g.medium",
        ),
    ],
)
def test_member_that_will_stop_is_announced_while_it_serves(
    world: MonitoredStack, answer: dict[str, Any], text: str, command: str
) -> None:
    world.agent_answers["etcd-2"] = answer
    printed, suggested = run_status(world)
    assert printed.startswith("etcd works, but needs attention: 3 of 3")
    assert text in printed
    assert suggested == command


@pytest.mark.parametrize(("free", "total", "low"), [(4, 20, 0), (2, 20, 1), (50, 1000, 0), (4, 1000, 1)])
def test_disk_alarm_needs_little_space_both_relatively_and_absolutely(
    world: MonitoredStack, free: int, total: int, low: int
) -> None:
    world.agent_answers["etcd-2"] = {"disk_free_bytes": free * GIB, "disk_total_bytes": total * GIB}
    assert world.collect_cluster_metrics()["DisksLow"] == low


def test_file_descriptors_that_run_out_are_announced(world: MonitoredStack) -> None:
    world.etcd.metrics[world.etcd.members[0].id] = {"open_files": 900, "max_open_files": 1024}
    assert "etcd-1 uses 900 of its 1,024 file descriptors" in run_status(world)[0]


def test_enabled_downgrade_is_named_before_a_replacement_is_suggested_or_begun(world: MonitoredStack) -> None:
    world.etcd.downgrade_target = "3.5.0"
    assert (
        "is enabled, so no member can be added or replaced: run etcdctl downgrade cancel"
        in world.deploy(4).reason
    )
    view = world.build_health_report().view
    assert view
    replacement = RequestedChange(3, GIB, frozenset(world.stack().state.quotas), replaces_members=True)
    assert "downgrade" in str(preflight_check(view, replacement, ()))
    assert world.deploy(2).ok, "a member can still leave"
    world.etcd.downgrade_target = ""
    world.resize(3)
    world.etcd.downgrade_target = "3.5.0"
    world.stop_etcd(2, **DAMAGED_LOG)
    (documented,) = read_commands_inline("docs/incidents/dead-member.md", "etcd-resize etcdctl downgrade")
    assert run_status(world)[1] == documented.removeprefix("etcd-resize ") == "etcdctl downgrade cancel"


def test_flapping_member_fires_an_alarm_until_it_has_been_stable(world: MonitoredStack) -> None:
    flapping, unstable = world.etcd.members[2].id, []
    for _ in range(7):
        unstable.append(world.collect_cluster_metrics()["MembersUnstable"])
        world.etcd.down ^= {flapping}
        world.clock.now += 60
    assert unstable == [0, 0, 0, 0, 0, 1, 1]
    world.etcd.down.clear()
    assert "etcd-3 keeps coming and going" in run_status(world)[0]
    world.clock.now += 600
    assert run_status(world) == ("etcd is fine: 3 of 3 members are healthy.", "")


def test_report_is_made_even_if_its_history_cannot_be_read_or_written(
    world: MonitoredStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise Refused("AccessDenied", "")

    for name in ("read_health_history", "write_health_history"):
        monkeypatch.setattr(world.bucket, name, refuse)
    assert world.build_health_report().state == "healthy"


def test_member_that_exits_during_the_check_is_not_called_a_broken_network(
    world: MonitoredStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    fetch_metrics = FakeGateway.fetch_metrics

    def fetch_metrics_and_stop_etcd(gateway: FakeGateway, urls: Iterable[str]) -> dict[str, MemberMetrics]:
        metrics = fetch_metrics(gateway, urls)
        world.etcd.down.add(world.etcd.members[2].id)
        return metrics

    slow_down_third_member(world)
    world.agent_answers["etcd-3"] = DAMAGED_LOG
    monkeypatch.setattr(FakeGateway, "fetch_metrics", fetch_metrics_and_stop_etcd)
    printed, _ = run_status(world)
    assert 'etcd has exited with "walpb: crc mismatch"' in printed
    assert "network between" not in printed


def test_report_names_the_members_whose_agents_cannot_see_dropped_packets(world: MonitoredStack) -> None:
    world.agent_answers = {"etcd-1": {"stalled_peers": ()}, "etcd-2": {"stalled_peers": ()}}
    links = serialize_report(world.build_health_report())["links"]
    assert [links["names"][member] for member in links["unwatched"]] == ["etcd-3"]


@pytest.mark.parametrize("numbers", [(2,), (1, 2, 3)])
def test_expired_certificate_of_a_silent_member_is_named_and_renewed(numbers: tuple[int, ...]) -> None:
    world = MonitoredStack(settings={"Tls": "on"})
    signed_at = world.clock.now - (pki.CERTIFICATE_VALIDITY_DAYS + 1) * 86400
    expired = pki.issue_client_certificate(pki.create_ca("etcd", signed_at), pki.FUNCTION_SUBJECT, signed_at)
    world.stop_etcd(*numbers, certificate=expired.certificate, etcd_uptime_seconds=60)
    text, command = run_status(world)
    assert "the certificate of etcd-2 has expired" in text
    assert command == REPAIR
    assert world.collect_cluster_metrics()["CertificateDays"] < 0
