"""Test the choice of a member, and that no failure makes the relay or etcdctl repeat a write."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import pytest
from botocore.exceptions import EndpointConnectionError, ReadTimeoutError

from etcd_resize.etcd.proxy_client import ProxyClient
from etcd_resize.etcd.proxy_operations import MAX_RELAYED_BYTES, RelayReply
from etcd_resize.model.formats.serialization import to_dict
from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.records import ManagedMember, State
from etcd_resize_cli.errors import FunctionTimeoutError
from etcd_resize_cli.etcdctl.advice import DEFRAGMENTATION_NOTE, LOGIN_NOTE
from etcd_resize_cli.etcdctl.members import list_member_urls
from etcd_resize_cli.etcdctl.relay import Call, CallError, Relay
from tests.support.account.clusters import create_account
from tests.support.account.services import build_error
from tests.support.fakes.clock import FakeClock

MEMBERS = ["a", "b", "c"]
GET = Call("/etcdserverpb.KV/Range", b"key", "", lambda: 30.0)
PUT = replace(GET, method="/etcdserverpb.KV/Put")
DEFRAGMENT = replace(GET, method="/etcdserverpb.Maintenance/Defragment", message=b"")
ANSWERED = RelayReply("answered", "T0s=")
UNREACHABLE = RelayReply("unreachable", "connection refused")
NOT_SERVING = RelayReply("not-serving", "etcdserver: no leader")


class ScriptedProxy:
    """A proxy function that returns or raises these results in turn, and a relay that uses it."""

    def __init__(self, *results: RelayReply | Exception) -> None:
        self._results = list(results)
        self.attempts: list[tuple[str, bool]] = []
        self.relay = Relay(ProxyClient(self._invoke, FakeClock()), {name: name for name in MEMBERS}, None)

    def _invoke(self, event: Mapping[str, Any], _timeout: float) -> Mapping[str, Any]:
        self.attempts.append((event["told"]["url"], event["told"]["needs_quorum"]))
        if isinstance(result := self._results.pop(0), Exception):
            raise result
        return {"answer": to_dict(result)}

    def read_failure(self, call: Call) -> CallError:
        with pytest.raises(CallError) as failure:
            self.relay.forward_call(MEMBERS, call)
        return failure.value


def test_dead_member_is_tried_only_once() -> None:
    proxy = ScriptedProxy(UNREACHABLE, ANSWERED, ANSWERED)

    assert [proxy.relay.forward_call(MEMBERS, call) for call in (GET, PUT)] == [b"OK", b"OK"]
    assert [name for name, _ in proxy.attempts] == ["a", "b", "b"]
    assert not proxy.relay.has_unresolved_write


def test_member_without_a_leader_is_the_last_choice() -> None:
    proxy = ScriptedProxy(NOT_SERVING, UNREACHABLE, UNREACHABLE, ANSWERED)

    proxy.relay.forward_call(MEMBERS, GET)
    assert proxy.attempts == [("a", True), ("b", True), ("c", True), ("a", False)]


@pytest.mark.parametrize("method", ["KV/Put", "Lease/LeaseGrant", "Maintenance/Alarm", "Later/Method"])
@pytest.mark.parametrize(
    "result",
    [
        ReadTimeoutError(endpoint_url="lambda"),
        build_error("ServiceException", "an internal error", 500),
        FunctionTimeoutError("the function has timed out"),
        RelayReply("failed", "Deadline Exceeded", "DEADLINE_EXCEEDED"),
        RelayReply("failed", "context canceled", "CANCELLED"),
        RelayReply("failed", "etcdserver: request timed out", "UNAVAILABLE"),
        RelayReply("failed", "there is no connection available", "UNAVAILABLE"),
    ],
)
def test_uncertain_write_is_sent_once_and_gets_a_status_that_etcdctl_does_not_retry(
    method: str, result: RelayReply | Exception
) -> None:
    proxy = ScriptedProxy(result)

    assert proxy.read_failure(replace(PUT, method=f"/etcdserverpb.{method}")).code == "UNKNOWN"
    assert len(proxy.attempts) == 1
    assert proxy.relay.has_unresolved_write


@pytest.mark.parametrize(
    "results",
    [
        [UNREACHABLE, UNREACHABLE, UNREACHABLE],
        [EndpointConnectionError(endpoint_url="lambda")],
        [build_error("TooManyRequestsException", "Rate exceeded", 429)],
        [RelayReply("failed", "etcdserver: permission denied", "PERMISSION_DENIED")],
        [RelayReply("failed", "etcdserver: unhealthy cluster", "UNAVAILABLE")],
    ],
)
def test_write_that_has_certainly_failed_is_not_called_unknown(results: list[RelayReply | Exception]) -> None:
    proxy = ScriptedProxy(*results)

    assert proxy.read_failure(PUT).code != "UNAVAILABLE"
    assert not proxy.relay.has_unresolved_write


def test_write_is_unknown_if_etcdctl_gives_up_before_the_reply() -> None:
    proxy = ScriptedProxy(ANSWERED)

    proxy.relay.forward_call(MEMBERS, replace(PUT, get_remaining_seconds=lambda: float(not proxy.attempts)))
    assert proxy.relay.has_unresolved_write


def test_write_goes_to_no_further_member_after_etcdctl_has_given_up() -> None:
    proxy = ScriptedProxy(UNREACHABLE)

    failure = proxy.read_failure(replace(PUT, get_remaining_seconds=lambda: float(not proxy.attempts)))
    assert "was not sent" in str(failure)


def test_failed_read_keeps_its_status_so_that_etcdctl_retries_it() -> None:
    proxy = ScriptedProxy(RelayReply("failed", "etcdserver: leader changed", "UNAVAILABLE"))
    assert proxy.read_failure(GET).code == "UNAVAILABLE"


def test_request_above_the_limit_of_lambda_is_not_sent() -> None:
    failure = ScriptedProxy().read_failure(replace(PUT, message=bytes(MAX_RELAYED_BYTES + 1)))
    assert "exceeds 4 MiB" in str(failure)


@pytest.mark.parametrize(
    "result",
    [
        ReadTimeoutError(endpoint_url="lambda"),
        RelayReply("failed", "Deadline Exceeded", "DEADLINE_EXCEEDED"),
        RelayReply("failed", "ping timeout", "UNAVAILABLE"),
    ],
)
def test_no_member_is_defragmented_after_one_whose_outcome_is_unknown(result: RelayReply | Exception) -> None:
    proxy = ScriptedProxy(ANSWERED, ANSWERED, result)

    for member in MEMBERS:
        with pytest.raises(CallError):
            proxy.relay.forward_call([member], DEFRAGMENT)

    assert [name for name, _ in proxy.attempts] == ["b", "c", "a"]
    assert proxy.relay.failure_note == DEFRAGMENTATION_NOTE


@pytest.mark.parametrize(
    "result", [UNREACHABLE, RelayReply("failed", "Deadline Exceeded", "DEADLINE_EXCEEDED")]
)
def test_no_member_is_defragmented_while_another_one_is_silent(result: RelayReply) -> None:
    proxy = ScriptedProxy(ANSWERED, result)

    with pytest.raises(CallError, match="not sent, because a test read from c has failed") as failure:
        proxy.relay.forward_call(["a"], DEFRAGMENT)

    assert failure.value.code == "FAILED_PRECONDITION"
    assert not proxy.relay.has_unresolved_write


def test_defragmentation_is_not_sent_if_etcdctl_gives_up_during_the_test_reads() -> None:
    proxy = ScriptedProxy(ANSWERED, ANSWERED)
    call = replace(DEFRAGMENT, get_remaining_seconds=lambda: float(len(proxy.attempts) < 2))

    with pytest.raises(CallError, match="no longer waits"):
        proxy.relay.forward_call(["a"], call)


@pytest.mark.parametrize("advice", ["use a lower --limit", ""])
def test_large_range_gets_the_advice_of_the_proxy_function_and_the_page(advice: str) -> None:
    failure = ScriptedProxy(RelayReply("too-large", advice)).read_failure(GET)

    assert f"{advice}. See etcd-resize help etcdctl#read-many-keys" in str(failure)
    assert "--keys-only" not in str(failure)


@pytest.mark.parametrize(
    ("method", "advice"),
    [
        ("KV/DeleteRange", "do not repeat it"),
        ("KV/Put", "do not repeat it"),
        ("KV/Txn", "do not repeat it"),
        ("Lease/LeaseTimeToLive", "on a host in the VPC"),
    ],
)
def test_other_large_reply_gets_no_advice_on_ranges(method: str, advice: str) -> None:
    failure = ScriptedProxy(RelayReply("too-large")).read_failure(
        replace(GET, method=f"/etcdserverpb.{method}")
    )

    assert advice in str(failure)
    assert "--limit" not in str(failure)


@pytest.mark.parametrize(("token", "note"), [("", LOGIN_NOTE), ("token", "")], ids=["anonymous", "logged in"])
def test_denial_gets_a_note_only_without_a_login(token: str, note: str) -> None:
    proxy = ScriptedProxy(RelayReply("failed", "etcdserver: permission denied", "PERMISSION_DENIED"))

    proxy.read_failure(replace(GET, token=token))
    assert proxy.relay.failure_note == note


def test_members_have_unique_names_and_abandoned_ones_are_left_out() -> None:
    addresses = {"10.0.0.1": "etcd-1", "10.0.0.2": "etcd-2", "10.0.0.3": "etcd-2", "10.0.0.4": "etcd-3"}
    members = (DesiredMember(Identity("etcd", name, address), "i-1") for address, name in addresses.items())
    state = State(members=tuple(map(ManagedMember, members)), response=(("Endpoints", "http://other:2379"),))
    state = replace(state, recovery=replace(state.recovery, abandoned_addresses=("10.0.0.4",)))

    assert list(list_member_urls(state)) == [
        "etcd-1",
        "etcd-2-10.0.0.2:2379",
        "etcd-2-10.0.0.3:2379",
        "other",
    ]


def test_member_with_the_data_from_before_a_restore_is_left_out() -> None:
    addresses = {"10.0.0.1": "etcd-1", "10.0.0.2": "etcd-2"}
    members = (DesiredMember(Identity("etcd", name, address), "i-1") for address, name in addresses.items())
    state = State(members=tuple(map(ManagedMember, members)))
    state = replace(state, recovery=replace(state.recovery, stale_addresses=("10.0.0.1",)))

    assert list(list_member_urls(state)) == ["etcd-2"]


@pytest.mark.usefixtures("idle_etcdctl")
@pytest.mark.parametrize(
    ("response", "cause"),
    [
        (None, "etcd-etcd-inside, through which etcdctl reaches the members, does not exist"),
        (build_error("ResourceNotReadyException", "The function is inactive", 502), "cannot be invoked"),
        (build_error("TooManyRequestsException", "Rate exceeded", 429), "cannot be invoked"),
    ],
)
def test_unusable_proxy_function_is_named_as_the_cause(response: Exception | None, cause: str) -> None:
    account = create_account("etcd")
    if response:
        account.responses["invoke"] = response

    assert cause in account.run("etcd-resize etcdctl get a").error
