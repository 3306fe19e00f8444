"""Connect the proxy function to the agents of a fake stack, and take the signatures off their commands."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from etcd_resize.instance.agent import AgentClient
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.probes.load import CpuSample

_SIGNATURE_PREFIX = "SIGNATURE="
_HEADER_LINES = 4
"""A signed command begins with the signature, the protocol version, the recipient and the challenge."""


def strip_signature(text: str) -> str:
    """Return a command without its signature and the signed header, if it has them."""
    if not text.startswith(_SIGNATURE_PREFIX):
        return text
    return text.split("\n", _HEADER_LINES)[-1]


@dataclass
class AgentConnection:
    """A client that passes each request to fake agents, so that they and a test's hooks see only the command itself.

    With TLS, a command must be signed for its recipient. Only the tests of the real agent verify the signature.
    """

    agents: AgentClient

    def get_statuses(self, identities: Iterable[Identity]) -> Mapping[Identity, InstanceStatus]:
        return self.agents.get_statuses(identities)

    def sample_cpu(self, identity: Identity) -> CpuSample | None:
        return self.agents.sample_cpu(identity)

    def request_challenge(self, identity: Identity) -> str:
        return self.agents.request_challenge(identity)

    def send_command(self, identity: Identity, text: str) -> None:
        self.agents.send_command(identity, _unwrap_command(identity, text))

    def send_log_upload_command(self, identity: Identity, text: str) -> None:
        self.agents.send_log_upload_command(identity, _unwrap_command(identity, text))


def _unwrap_command(recipient: Identity, text: str) -> str:
    is_signed = text.startswith(_SIGNATURE_PREFIX) and f"\nRECIPIENT={recipient.address}\n" in text
    assert is_signed == recipient.tls, f"{recipient.name} would not accept this command: {text}"
    return strip_signature(text)
