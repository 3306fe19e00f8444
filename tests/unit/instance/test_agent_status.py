"""Test how the responses of current and earlier agents are parsed."""

from __future__ import annotations

import pytest

from etcd_resize.instance.agent_status import parse_status
from etcd_resize.model.instance_status import READY, UNKNOWN, UNREACHABLE

CURRENT_RESPONSE = "ready 3.6.17\nprotocol 2\njoined 0\netcd: \ndisk-free-bytes 0\nfatal-error \nend\n"


@pytest.mark.parametrize(
    "response",
    [
        "mktemp: failed to create directory via template './order.XXXXXX': No space left on device\n",
        "SSH-2.0-OpenSSH_9.2\r\n",
        "\n",
        "ready 3.6.17\n",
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


def test_evidence_is_unknown_for_an_agent_of_an_earlier_release() -> None:
    status = parse_status("ready 3.6.17\njoined 0\ndrains\nsent: \netcd: disk-free-bytes 5\n")
    assert (status.state, status.joined, status.supports_log_upload) == (READY, True, False)
    assert (status.fatal_error, status.disk_free_bytes, status.disk_read_only) == (None, None, None)


def test_empty_and_zero_values_differ_from_missing_ones() -> None:
    status = parse_status(CURRENT_RESPONSE)
    assert (status.state, status.supports_log_upload) == (READY, True)
    assert (status.fatal_error, status.disk_free_bytes, status.memory_kills) == ("", 0, None)


def test_control_characters_are_removed() -> None:
    assert parse_status("ready 3.6.17\netcd: \x1b[2Jfull\a\n").last_message == "[2Jfull"
