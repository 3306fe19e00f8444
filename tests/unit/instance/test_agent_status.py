"""Test how the responses of current and earlier agents are parsed."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from etcd_resize.instance.agent import AgentClient
from etcd_resize.instance.agent_status import parse_cpu_sample, parse_status
from etcd_resize.instance.on_instance import read_program
from etcd_resize.model.instance_status import READY, UNKNOWN, UNREACHABLE
from etcd_resize.model.probes.load import CpuSample
from tests.support.fakes.instance import IDENTITY, FakeInstance

CURRENT_RESPONSE = "ready 3.6.17\nprotocol 2\njoined 0\netcd: \ndisk-free-bytes 0\nfatal-error \nend\n"


@pytest.mark.parametrize(
    "response",
    [
        "mktemp: failed to create directory via template './order.XXXXXX': No space left on device\n",
        "SSH-2.0-OpenSSH_9.2\r\n",
        "\n",
        "ready 3.6.17\n",
        "ready 3.6.17\njoined 0\netcd: \n",
        "ready 3.6.17\ntalk.sh: 48: arithmetic expression: expecting primary\n",
        CURRENT_RESPONSE.removesuffix("end\n"),
    ],
)
def test_incomplete_or_unexpected_response_is_unknown(response: str) -> None:
    status = parse_status(response)
    assert (status.state, status.is_known) == (UNKNOWN, False)
    assert "installing" not in status.not_ready_reason


def test_missing_response_is_not_known() -> None:
    assert (parse_status("").state, parse_status("").is_known) == (UNREACHABLE, False)


def test_evidence_that_the_agent_omits_is_unknown() -> None:
    status = parse_status("ready 3.6.17\njoined 0\ndrains\nsent: \netcd: disk-free-bytes 5\nend\n")
    assert (status.state, status.joined) == (READY, True)
    assert (status.fatal_error, status.disk_free_bytes, status.disk_read_only) == (None, None, None)


def test_empty_and_zero_values_differ_from_missing_ones() -> None:
    status = parse_status(CURRENT_RESPONSE)
    assert status.state == READY
    assert (status.fatal_error, status.disk_free_bytes, status.memory_kills) == ("", 0, None)


def test_control_characters_are_removed() -> None:
    assert parse_status("ready 3.6.17\netcd: \x1b[2Jfull\a\nend\n").last_message == "[2Jfull"


# Test the agent's sample of the CPU, with counters of the kernel that a fake ``sleep`` advances.


@pytest.mark.parametrize(
    ("seconds", "busy_ticks", "steal_ticks", "queue_nanoseconds", "expected"),
    [
        pytest.param(1, 0, 2, 0, CpuSample(2, 0), id="idle, with a few stolen ticks"),
        pytest.param(1, 200, 0, 0, CpuSample(0, 0), id="busy, but etcd runs when it wants to"),
        pytest.param(1, 40, 160, 0, CpuSample(80, 0), id="no CPU credits"),
        pytest.param(1, 200, 0, 750_000_000, CpuSample(75, 0), id="other programs have the CPU"),
        pytest.param(5, 0, 0, 0, CpuSample(80, 4000), id="the instance is paused"),
    ],
)
def test_each_sign_of_a_scarce_cpu_is_measured(
    tmp_path: Path,
    *,
    seconds: int,
    busy_ticks: int,
    steal_ticks: int,
    queue_nanoseconds: int,
    expected: CpuSample,
) -> None:
    sleep = tmp_path / "sleep"
    sleep.write_text(f"""#!/bin/sh
        echo >>rounds
        round=$(wc -l <rounds)
        echo $((round * {seconds})) 0 >uptime
        echo cpu $((round * {busy_ticks})) 0 0 9 9 0 0 $((round * {steal_ticks})) >stat
        echo 9 $((round * {queue_nanoseconds})) 9 >schedstat""")
    sleep.chmod(0o700)
    subprocess.run([sleep], cwd=tmp_path, check=True)
    options = ["-v", "interval=1", "-v", "min_rounds=3", "-v", "max_seconds=6", "-v", "min_percent=50"]
    command = [
        "awk",
        *options,
        read_program("lib/sample_cpu.awk"),
        "uptime",
        "stat",
        "schedstat",
        "exited-thread",
    ]
    output = subprocess.check_output(
        command, cwd=tmp_path, env={"PATH": f"{tmp_path}:{os.defpath}"}, text=True
    )
    assert parse_cpu_sample(output) == expected


def test_agent_takes_a_sample_without_a_signature(instance: FakeInstance) -> None:
    assert AgentClient().sample_cpu(IDENTITY) is not None


@pytest.mark.parametrize("response", ["", "refused: the command is unknown\n", "cpu-wait-percent 90\n"])
def test_response_without_a_sample_is_unknown(response: str) -> None:
    assert parse_cpu_sample(response) is None
