"""Test that no operation restarts the same member again and again without progress."""

from __future__ import annotations

import pytest

from etcd_resize.errors import GaveUp, Retryable
from etcd_resize.instance import agent
from etcd_resize.instance.on_instance import read_program
from etcd_resize.model.identity import Identity
from tests.support.fakes.stacks.certificates import TlsCluster, invoke_action

REFUSAL = "refused: the disk is full or read-only"


def intercept_restarts(
    monkeypatch: pytest.MonkeyPatch, world: TlsCluster, response: str | OSError, times: int = 100
) -> list[str]:
    """Let the first restart commands change nothing, and return the list that collects their recipients.

    The real client interprets ``response``, and its verdict passes through the proxy function.
    """
    send_command, recipients = world.send_command, list[str]()

    def respond(*_: object) -> str:
        if isinstance(response, OSError):
            raise response
        return response

    def intercept(identity: Identity, text: str) -> None:
        if "BEGIN AUTHORITY" in text and len(recipients) < times:
            recipients.append(identity.name)
            agent.AgentClient().send_command(identity, text)
        else:
            send_command(identity, text)

    monkeypatch.setattr(agent, "_send_and_receive", respond)
    monkeypatch.setattr(world, "send_command", intercept)
    return recipients


def rotate_authority(world: TlsCluster) -> None:
    world.send_settings_event(TlsAuthorities="1,2")
    world.send_cluster_event(world.stack_members, "rotation")


@pytest.mark.parametrize("response", ["taken", "", agent.FAILED_RESTART_RESPONSE, TimeoutError()])
def test_rotation_ends_after_three_possible_restarts(
    monkeypatch: pytest.MonkeyPatch, response: str | OSError
) -> None:
    world = TlsCluster()
    recipients = intercept_restarts(monkeypatch, world, response)
    with pytest.raises(
        GaveUp, match=r"^the certificate authorities that etcd-2 .* still not .*attempted 3 times"
    ):
        rotate_authority(world)
    assert recipients == ["etcd-2"] * 3


@pytest.mark.parametrize(("response", "times"), [("taken", 2), (REFUSAL, 10), (ConnectionRefusedError(), 10)])
def test_rotation_outlasts_two_useless_restarts_or_many_rejections(
    monkeypatch: pytest.MonkeyPatch, response: str | OSError, times: int
) -> None:
    world = TlsCluster()
    recipients = intercept_restarts(monkeypatch, world, response, times)
    rotate_authority(world)
    assert (len(recipients), world.stack().state.authorities) == (times, (1, 2))


def test_command_that_was_never_sent_does_not_count(monkeypatch: pytest.MonkeyPatch) -> None:
    world = TlsCluster()
    responds_at = world.clock.now + 100

    def request_challenge(_: Identity) -> str:
        if world.clock.now < responds_at:
            raise Retryable("no answer in time")
        return ""

    monkeypatch.setattr(world, "request_challenge", request_challenge)
    rotate_authority(world)
    assert world.stack().state.authorities == (1, 2)


def test_rollback_removes_the_new_member_after_useless_restarts(monkeypatch: pytest.MonkeyPatch) -> None:
    world = TlsCluster()
    recipients = intercept_restarts(monkeypatch, world, "taken")
    world.find_instance(2).authorities = ""  # The rollback cannot correct this member either.
    assert "attempted 3 times" in world.deploy(4, TlsAuthorities="1,2").reason
    assert recipients == ["etcd-2"] * 6
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]


@pytest.mark.parametrize("response", [REFUSAL, TimeoutError()])
def test_disconnect_says_that_connections_may_remain(
    monkeypatch: pytest.MonkeyPatch, response: str | OSError
) -> None:
    world = TlsCluster()
    recipients = intercept_restarts(monkeypatch, world, response)
    assert invoke_action(world, "disconnect")["Refused"].startswith("open connections may remain on etcd-2")
    assert recipients == ["etcd-2"] * 3


def test_client_knows_the_agents_response_to_a_failed_restart() -> None:
    reason = agent.FAILED_RESTART_RESPONSE.removeprefix(agent.REFUSED_RESPONSE_PREFIX)
    assert f'refuse "{reason}"' in read_program("commands/update_certificates.sh")
