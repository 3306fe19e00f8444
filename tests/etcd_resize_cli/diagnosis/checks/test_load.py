"""Test that ``status`` names trouble from load if there is evidence for it, and only then."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from dataclasses import replace

import pytest

from etcd_resize.maintenance.report.document import serialize_report
from etcd_resize.model.probes.load import ClientLoad, CpuSample, LiveData
from etcd_resize.model.probes.member_metrics import parse_member_metrics
from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.diagnosis.findings import choose_next_command
from etcd_resize_cli.diagnosis.ranking import diagnose_problems
from tests.support.fakes.builders.situations import parse_situation
from tests.support.fakes.stacks.failure_scenarios import (
    MonitoredStack,
    raise_nospace_alarm,
    slow_down_third_member,
)

MIB, QUOTA_BYTES = 1024**2, 2 * 1024**3
PARAMETERS = {"InstanceType": "t4g.small", "AutoCompactionMode": "periodic", "AutoCompactionRetention": ""}
PAUSED = CpuSample(wait_percent=83, pause_milliseconds=500)


@pytest.fixture
def world() -> MonitoredStack:
    return MonitoredStack()


def run_status(
    world: MonitoredStack, live_data: LiveData | None = None, **parameters: str
) -> tuple[str, str]:
    """Return the findings as text, and the arguments of the next command, which must parse."""
    check = world.build_health_report()
    report = serialize_report(replace(check, observed=replace(check.observed, live_data=live_data)))
    findings = diagnose_problems(parse_situation(report, parameters=PARAMETERS | parameters))
    if command := choose_next_command(findings).removeprefix("etcd-resize "):
        build_parser().parse_args(shlex.split(command))
    return "\n".join(map(str, findings)), command


@pytest.mark.parametrize("is_full", [True, False])
@pytest.mark.parametrize(
    ("live_data", "is_history"),
    [
        pytest.param(LiveData(5000, 5000, MIB, revisions=2000), True, id="one large key among many"),
        pytest.param(LiveData(0, 0, 0), True, id="all keys deleted"),
        pytest.param(LiveData(10**5, 10**4, MIB, revisions=10**6), True, id="estimate with many revisions"),
        pytest.param(LiveData(10**5, 10**4, MIB, revisions=10**5), False, id="estimate with few revisions"),
        pytest.param(
            LiveData(2000, 128, 128 * MIB, revisions=10**6), False, id="large data and small heartbeats"
        ),
        pytest.param(None, False, id="not measured"),
    ],
)
def test_compaction_is_advised_only_if_history_fills_the_database(
    world: MonitoredStack, live_data: LiveData | None, *, is_history: bool, is_full: bool
) -> None:
    size = QUOTA_BYTES if is_full else int(0.9 * QUOTA_BYTES)
    world.etcd.sizes.update({member.id: (size, size) for member in world.etcd.members})
    if is_full:
        raise_nospace_alarm(world)
    text, command = run_status(world, live_data)
    assert ("history" in text) == ("replace --all AutoCompactionRetention=5m" in text) == is_history
    assert command.startswith("defragment --compact" if is_history else "replace --all QuotaBackendBytes=")


@pytest.mark.parametrize("snapshot_check", ["on", "off"])
def test_prefixes_are_measured_in_a_new_snapshot_if_the_stack_can_do_that(
    world: MonitoredStack, snapshot_check: str
) -> None:
    world.etcd.sizes.update({member.id: (QUOTA_BYTES, QUOTA_BYTES) for member in world.etcd.members})
    raise_nospace_alarm(world)
    text, _ = run_status(world, LiveData(0, 0, 0), SnapshotCheck=snapshot_check)
    command_count = text.count("etcd-resize snapshot && etcd-resize status --by-prefix")
    assert command_count == text.count("--by-prefix")
    assert bool(command_count) == (snapshot_check == "on")


@pytest.mark.parametrize(("name", "expected"), [("etcd-1", "repair"), ("etcd-2", "replace etcd-2")])
def test_paused_member_is_slow_even_if_its_read_was_fast(
    world: MonitoredStack, name: str, expected: str
) -> None:
    world.agent_answers[name] = {"cpu": PAUSED}
    (member,) = (member for member in world.etcd.members if member.name == name)
    world.etcd.metrics[member.id] = {"slow_fsyncs": 50, "started_at": world.clock.time()}
    text, command = run_status(world)
    assert f"{name} responds too slowly, because it gets too little CPU time" in text
    assert "volume" not in text
    assert command == expected


def test_busy_instance_that_responds_in_time_is_fine(world: MonitoredStack) -> None:
    world.agent_answers["etcd-1"] = {"cpu": CpuSample(wait_percent=90, pause_milliseconds=40)}
    assert run_status(world) == ("", "")


def test_starvation_explains_a_silent_member(world: MonitoredStack) -> None:
    world.stop_etcd(2, cpu=PAUSED, etcd_uptime_seconds=900)
    assert "etcd-2: it gets too little CPU time" in run_status(world)[0]


@pytest.mark.parametrize("is_serving", [True, False])
def test_connections_run_out_before_the_file_descriptors_do(
    world: MonitoredStack, *, is_serving: bool
) -> None:
    if not is_serving:
        world.stop_etcd(2)
    world.agent_answers["etcd-2"] = {"open_files": 465, "max_open_files": 600}
    text, command = run_status(world)
    assert "leaks connections" in text
    assert command == "restart etcd-2"


@pytest.mark.parametrize(
    ("answer", "cause"),
    [
        ({"open_files": 465, "max_open_files": 600}, "file descriptors"),
        ({"cpu": PAUSED}, "too little CPU time"),
    ],
)
def test_known_cause_of_a_single_silent_member_comes_first_and_no_firewall_is_suspected(
    answer: dict[str, object], cause: str
) -> None:
    world = MonitoredStack(1)
    world.stop_etcd(1, etcd_uptime_seconds=900, **answer)
    text, command = run_status(world)
    assert cause in text.splitlines()[0]
    assert "firewall" not in text
    assert command == "repair"


def test_memory_kills_on_all_members_have_one_next_command(world: MonitoredStack) -> None:
    world.agent_answers.update({member.name: {"memory_kills": 2} for member in world.etcd.members})
    assert run_status(world)[1] == "replace --all InstanceType=t4g.medium"


@pytest.mark.parametrize(
    ("load", "figure"),
    [
        (ClientLoad(watchers=300_000, leases=10), "etcd-3 has 300,000 watchers:"),
        (ClientLoad(watchers=9_000, slow_watchers=8_000), "etcd-3 has 8,000 watchers that lag behind:"),
        (
            ClientLoad(leases=200_000, pending_writes=3_000),
            "etcd-3 has about 200,000 leases and 3,000 pending writes:",
        ),
    ],
)
@pytest.mark.parametrize("is_slow", [False, True])
def test_excessive_load_is_named_and_the_instance_is_not_blamed(
    world: MonitoredStack, load: ClientLoad, figure: str, *, is_slow: bool
) -> None:
    world.etcd.metrics[world.etcd.members[2].id] = {"client_load": load}
    if is_slow:
        slow_down_third_member(world)
        world.agent_answers["etcd-3"] = {"cpu": PAUSED}
    text, command = run_status(world)
    assert figure in text
    assert ("CPU" in text, command) == (False, "")


def test_ordinary_load_is_not_reported(world: MonitoredStack) -> None:
    world.etcd.metrics[world.etcd.members[2].id] = {"client_load": ClientLoad(20_000, 100, 20_000, 200)}
    assert run_status(world) == ("", "")


def set_metrics(world: MonitoredStack, allocated_mb: int | None, series: Mapping[str, int]) -> None:
    """Give etcd-3 the load that a page of metrics shows. Its resident memory always includes a large database."""
    values = {**series, "process_resident_memory_bytes": 1_800_000_000}
    if allocated_mb is not None:
        values["go_memstats_sys_bytes"] = (allocated_mb + 900) * 10**6
        values["go_memstats_heap_released_bytes"] = 900 * 10**6
    lines = "".join(f"{name} {value}\n" for name, value in values.items())
    metrics = parse_member_metrics(f'\netcd_server_id{{server_id="a"}} 1\n{lines}')
    assert metrics
    world.etcd.metrics[world.etcd.members[2].id] = {"client_load": metrics.client_load}


STREAMS, WATCHERS = "etcd_debugging_mvcc_watch_stream_total", "etcd_debugging_mvcc_watcher_total"
KEEP_ALIVES_STARTED = 'grpc_server_started_total{grpc_method="LeaseKeepAlive",grpc_type="bidi_stream"}'
KEEP_ALIVES_ENDED = 'grpc_server_handled_total{grpc_code="OK",grpc_method="LeaseKeepAlive"}'


@pytest.mark.parametrize(
    ("allocated_mb", "series", "figure"),
    [
        (1400, {STREAMS: 20_000, WATCHERS: 20_000}, "20,000 watch streams"),
        (None, {STREAMS: 20_000, WATCHERS: 20_000}, "20,000 watch streams"),
        (1750, {STREAMS: 9_000}, "9,000 watch streams"),
        (
            1400,
            {KEEP_ALIVES_STARTED: 90_000, KEEP_ALIVES_ENDED: 62_000},
            "28,000 streams that keep leases alive",
        ),
        (1400, {"process_open_fds": 30_000, STREAMS: 10}, "about 30,000 connections"),
    ],
)
def test_load_that_fills_the_memory_is_named_unless_the_instance_is_large(
    world: MonitoredStack, allocated_mb: int | None, series: Mapping[str, int], figure: str
) -> None:
    set_metrics(world, allocated_mb, series)
    text, command = run_status(world)
    assert f"etcd-3 has {figure}, and is running out of memory" in text
    assert (len(text.splitlines()), command) == (1, "")
    large = MonitoredStack(settings={"InstanceType": "t4g.large"})
    set_metrics(large, allocated_mb, series)
    assert run_status(large) == ("", "")


@pytest.mark.parametrize(
    ("allocated_mb", "series"),
    [
        pytest.param(80, {STREAMS: 200, WATCHERS: 20_000}, id="cached pages and shared streams"),
        pytest.param(None, {STREAMS: 200, WATCHERS: 20_000}, id="unknown allocation"),
        pytest.param(1400, {STREAMS: 200}, id="garbage below Go's memory limit"),
        pytest.param(700, {STREAMS: 10_000}, id="many streams that fit"),
        pytest.param(80, {KEEP_ALIVES_STARTED: 90_000, KEEP_ALIVES_ENDED: 89_990}, id="closed streams"),
        pytest.param(6000, {STREAMS: 200}, id="instance type changed outside the stack"),
    ],
)
def test_memory_that_the_clients_do_not_fill_is_fine(
    world: MonitoredStack, allocated_mb: int | None, series: Mapping[str, int]
) -> None:
    set_metrics(world, allocated_mb, series)
    assert run_status(world) == ("", "")


def test_exhausted_memory_is_reported_without_blaming_a_small_load(world: MonitoredStack) -> None:
    set_metrics(world, 1750, {STREAMS: 200})
    text, command = run_status(world)
    assert text.startswith("etcd-3 is running out of memory (etcd uses about 1.63 of the 1.75 GiB")
    assert command == "replace --all InstanceType=t4g.medium"


@pytest.mark.parametrize("is_serving", [True, False])
@pytest.mark.parametrize("streams", [10, 3_000, 20_000])
def test_no_replacement_is_advised_after_a_kill_if_a_leak_may_fill_it_again(
    world: MonitoredStack, streams: int, *, is_serving: bool
) -> None:
    if not is_serving:
        world.stop_etcd(2)
    world.agent_answers.setdefault("etcd-2", {})["memory_kills"] = 2
    set_metrics(world, None, {STREAMS: streams})
    text, command = run_status(world)
    replacement = f"replace {'--all' if is_serving else 'etcd-2'} InstanceType=t4g.medium"
    assert "watch" in text
    assert command == (replacement if streams == 10 else "")
    assert (f"Otherwise, run etcd-resize {replacement}" in text) == (streams == 3_000)


def test_more_memory_is_still_advised_after_a_kill_beside_a_warning_about_load(world: MonitoredStack) -> None:
    world.agent_answers["etcd-2"] = {"memory_kills": 2}
    world.etcd.metrics[world.etcd.members[2].id] = {"client_load": ClientLoad(leases=60_000)}
    text, _ = run_status(world)
    assert "60,000 leases" in text
    assert "run etcd-resize replace --all InstanceType=t4g.medium" in text
