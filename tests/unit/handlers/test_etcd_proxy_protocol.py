"""Test that the proxy function and its client still exchange the JSON of release 0.19.

``etcd_proxy_protocol.jsonl`` has one recorded invocation for each entry of ``CALLS``. Never change a line of it,
because deployed functions and installed commands send and expect this JSON. A record inside a request or a response
may gain a key, since every release ignores those. A request must not gain an argument, since that is rejected.
"""

from __future__ import annotations

import hashlib
import json
from base64 import b64encode
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from etcd3 import etcdrpc

from etcd_resize.errors import LearnerBehind, Refused, Retryable
from etcd_resize.etcd import proxy_operations
from etcd_resize.etcd.proxy_client import ProxyClient, ProxyGateway
from etcd_resize.handlers.etcd_proxy import ROUTES, EtcdProxy
from etcd_resize.instance.agent import AgentClient
from etcd_resize.model.credentials import Credentials, User
from etcd_resize.model.formats.serialization import to_dict
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import READY, InstanceStatus
from etcd_resize.model.membership import CORRUPT_ALARM
from etcd_resize.model.probes.key_values import GuardedWrite, serialize_writes
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.services.etcd import FakeCluster, FakeGateway

RECORDING = Path(__file__).with_name("etcd_proxy_protocol.jsonl")
IDENTITY = Identity("etcd", "m2", "10.0.0.2")
CREDENTIALS = Credentials("authority", "certificate", "key")
BATCH = serialize_writes([GuardedWrite(b"/a", b"new", 1)])
BATCH_URL = f"data:;base64,{b64encode(BATCH).decode()}"
RELAY_TO_CLOSED_PORT = proxy_operations.RelayCall(
    "http://127.0.0.1:1", CREDENTIALS, "/etcdserverpb.KV/Range", "CgFh", "token", 30.0, needs_quorum=True
)


class GatewayWithKeys(FakeGateway):
    """A fake etcd client that also has users, and one key whose writes conflict."""

    def auth(self, calls: Sequence[tuple[str, Mapping[str, Any]]]) -> list[dict[str, Any]]:
        return [{"called": name, **fields} for name, fields in calls]

    def first_keys(self, ranges: Iterable[tuple[str, str]]) -> list[str]:
        return [start for start, _ in ranges]

    def compact(self) -> int:
        return 7

    def call_kv_service(self, _action: str, call: Any) -> Any:
        pairs, results = etcdrpc.RangeResponse(count=1), etcdrpc.TxnResponse()
        pairs.kvs.add(key=b"/a", value=b"old", mod_revision=2, lease=3)
        results.responses.add()
        return call(SimpleNamespace(Range=lambda *_: pairs, Txn=lambda *_: results))


class Environment:
    """A proxy function, two voters and a learner, and a client whose invocations are recorded."""

    def __init__(self) -> None:
        clock = FakeClock()
        self.cluster = FakeCluster.bootstrap(clock, ["10.0.0.1", "10.0.0.2"])
        self.cluster.patroni_prefixes = ("/a/",)
        self.urls = [member.client_urls[0] for member in self.cluster.members]
        self.etcd = GatewayWithKeys(self.cluster, tuple(self.urls))
        self.etcd.add_learner("http://10.0.0.3:2380")
        self.cluster.start_member("10.0.0.3", "m3")
        self.leader, self.follower, self.learner = self.etcd.observe_cluster().members
        agent = Mock(AgentClient)
        agent.get_statuses = lambda identities: dict.fromkeys(identities, InstanceStatus(READY))
        agent.request_challenge.return_value, agent.send_command.return_value = "c0ffee", None
        self.proxy = EtcdProxy(
            lambda *_: self.etcd,
            agent,
            lambda cluster, name, *_: f"s3://bucket/{cluster}/{name}",
            clock,
            lambda _: None,
            lambda _: True,
            self.cluster.probe_ports,
            lambda _: ["10.0.0.1"],
            lambda _: "arn:aws:kms:us-east-1:000000000000:key/example",
        )
        self.invocations: list[dict[str, Any]] = []
        self.client = ProxyClient(self._invoke, clock)
        self.gateway: ProxyGateway = self.client.connect(self.urls, None, User("root", "password"))

    def _invoke(self, event: Mapping[str, Any], timeout: float) -> Mapping[str, Any]:
        response = self.proxy.handle_request(to_dict(event))
        self.invocations.append({"event": to_dict(event), "timeout": timeout, "response": response})
        return response


def add_learner(env: Environment) -> None:
    env.cluster.members.pop()
    env.gateway.add_learner("http://10.0.0.4:2380")


def promote_lagging_learner(env: Environment) -> None:
    vars(env.etcd)["promote"] = Mock(side_effect=LearnerBehind("it is behind", "wait", 42))
    for _ in range(2):
        with pytest.raises(LearnerBehind):
            env.gateway.promote(env.learner)


def drain_leader(env: Environment) -> None:
    with pytest.raises(Retryable):
        env.gateway.drain(env.leader, IDENTITY)


def view_with_wrong_password(env: Environment) -> None:
    env.cluster.root = User("root", "another")
    with pytest.raises(Refused):
        env.client.connect(env.urls, CREDENTIALS, None).view()


CALLS: dict[str, Callable[[Environment], object]] = {
    "ask": lambda env: env.client.get_instance_statuses([IDENTITY]),
    "order": lambda env: env.client.send_command(IDENTITY, "text"),
    "challenge": lambda env: env.client.request_challenge(IDENTITY),
    "upload_log": lambda env: env.client.upload_log(IDENTITY, "https://bucket/log", 3, None),
    "reach": lambda env: env.client.check_urls_reachable(["https://bucket/etcd"]),
    "probe_encryption": lambda env: env.client.probe_encryption("etcd"),
    "resolves": lambda env: env.client.can_resolve("etcd.internal"),
    "resolve_names": lambda env: env.client.resolve_names(["etcd.internal"]),
    "check_relay": lambda env: env.client.check_relay(),
    "relay": lambda env: env.client.relay(RELAY_TO_CLOSED_PORT),
    "view": lambda env: env.gateway.view(),
    "view with a wrong password": view_with_wrong_password,
    "look": lambda env: env.gateway.view_with_statuses([IDENTITY]),
    "examine": lambda env: env.gateway.examine(env.cluster.cluster_id),
    "examine with statuses": lambda env: env.gateway.examine_with_statuses(1, "key", "value", [IDENTITY]),
    "activity": lambda env: env.gateway.fetch_activity(env.urls[:1]),
    "metrics": lambda env: env.gateway.fetch_metrics(),
    "probe_ports": lambda env: env.gateway.probe_ports(env.urls[:1], env.leader.peer_urls, CREDENTIALS),
    "authorize": lambda env: env.gateway.authorize(),
    "auth": lambda env: env.gateway.auth(("UserDelete", {"name": "orders"})),
    "auth without a change": lambda env: env.gateway.auth(("UserList", {}), changes=False),
    "first_keys": lambda env: env.gateway.first_keys([("YQ==", "Yg==")]),
    "read_sibling_keys": lambda env: env.gateway.read_sibling_keys(["initialize", "config"]),
    "find_patroni_prefixes": lambda env: env.gateway.find_patroni_prefixes([b"/a/initialize"]),
    "read_key_page": lambda env: env.gateway.read_key_page(b"/", b"0"),
    "write_batch": lambda env: env.gateway.write_batch(BATCH_URL, hashlib.sha256(BATCH).hexdigest()),
    "asks_for_users": lambda env: env.gateway.asks_for_users(),
    "add_learner": add_learner,
    "promote": lambda env: env.gateway.promote(env.learner),
    "promote again": promote_lagging_learner,
    "remove": lambda env: env.gateway.remove(env.learner),
    "remove and drain": lambda env: env.gateway.remove(env.follower, IDENTITY),
    "drain": drain_leader,
    "move_leader": lambda env: env.gateway.move_leader(env.leader, env.follower),
    "disarm": lambda env: env.gateway.disarm(),
    "disarm another alarm": lambda env: env.gateway.disarm(CORRUPT_ALARM),
    "disarm_nospace_of_member": lambda env: env.gateway.disarm_nospace_of_member(5),
    "delete_key": lambda env: env.gateway.delete_key("key"),
    "measure_live_data": lambda env: env.gateway.measure_live_data(),
    "compact": lambda env: env.gateway.compact(),
    "defragment": lambda env: env.gateway.defragment(env.follower),
    "copy": lambda env: env.gateway.copy("etcd", "last-", env.follower, comparable=True),
}


@pytest.fixture
def recorded(call: str) -> dict[str, Any]:
    """Return the recorded event, timeout and response of the last invocation that ``call`` makes."""
    invocations = [json.loads(line) for line in RECORDING.read_text(encoding="utf-8").splitlines()]
    return dict(next(invocation for invocation in invocations if invocation["call"] == call))


def flatten(value: Any, path: str = "") -> dict[str, object]:
    """Return the scalars of a JSON value by their paths, and the type of each list and object."""
    if not isinstance(value, dict | list):
        return {path: value}
    leaves: dict[str, object] = {path: type(value)}
    for key, item in value.items() if isinstance(value, dict) else enumerate(value):
        leaves |= flatten(item, f"{path}.{key}")
    return leaves


@pytest.mark.parametrize("call", CALLS)
def test_client_sends_the_recorded_event_and_reads_the_recorded_response(
    call: str, recorded: dict[str, Any]
) -> None:
    env = Environment()
    vars(env.proxy)["handle_request"] = lambda _: recorded["response"]
    CALLS[call](env)
    event, expected = env.invocations[-1]["event"], recorded["event"]
    assert (event.keys(), event["told"].keys()) == (expected.keys(), expected["told"].keys())
    assert flatten(event).items() >= flatten(expected).items()
    assert env.invocations[-1]["timeout"] == recorded["timeout"]


@pytest.mark.parametrize("call", CALLS)
def test_proxy_responds_to_the_recorded_event_with_the_recorded_keys_and_types(
    call: str, recorded: dict[str, Any]
) -> None:
    env = Environment()
    handle_request = env.proxy.handle_request
    vars(env.proxy)["handle_request"] = lambda _: handle_request(recorded["event"])
    CALLS[call](env)
    actual, expected = (
        {(path, type(value)) for path, value in flatten(invocation["response"]).items()}
        for invocation in (env.invocations[-1], recorded)
    )
    assert actual >= expected


def test_each_declared_operation_has_a_handler_and_a_recording() -> None:
    declared = {value.wire_name for value in vars(proxy_operations).values() if hasattr(value, "wire_name")}
    assert declared == ROUTES.keys() <= CALLS.keys()


@pytest.mark.parametrize(
    ("event", "reason"),
    [
        ({"do": "later", "told": {}}, "does not know later(): run etcd-resize deploy first"),
        ({"do": "delete_key", "told": {"key": "hidden", "dry_run": True}}, "not know delete_key(key, dry_run)"),
        ({"do": "delete_key", "told": {"key": ["hidden"]}}, "key must be a string, but is a list"),
        ({"do": "delete_key", "told": {}}, "lacks the key key"),
        ({}, "lacks the key do"),
    ],
)  # fmt: skip
def test_unknown_or_malformed_request_is_refused_without_quoting_values(
    event: dict[str, Any], reason: str
) -> None:
    env = Environment()
    env.cluster.written["hidden"] = "text"
    access = {"endpoints": env.urls, "credentials": None, "user": None}
    response = env.proxy.handle_request({**event, "access": access, "left": {}})
    assert reason in response["refused"]
    assert "hidden" not in json.dumps(response)
    assert env.cluster.written == {"hidden": "text"}


def test_response_of_the_wrong_type_does_not_count_as_no() -> None:
    client = ProxyClient(lambda *_: {"answer": None, "now": 0.0}, FakeClock())
    with pytest.raises(Refused, match=r"the response to IsAuthEnabled: .* must be a boolean, but is null"):
        client.connect([], None, None).asks_for_users()
