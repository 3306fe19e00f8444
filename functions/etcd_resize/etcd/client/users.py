"""Call etcd's Auth service, in ways that are safe while the members run different versions."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from etcd3 import etcdrpc
from google.protobuf.json_format import MessageToDict, ParseDict

from etcd_resize import membership_pb2 as wire
from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd import releases
from etcd_resize.etcd.client.connection import (
    CHANGE_TIMEOUT_SECONDS,
    Connection,
)
from etcd_resize.etcd.client.http_probes import fetch_http_page
from etcd_resize.etcd.client.session import ClusterSession
from etcd_resize.model.membership import (
    Member,
)

_EMPTY_USER_OPTIONS = b"\x1a\x00"
"""The serialized field ``options`` of AuthUserAddRequest, which etcd3 does not define. Without the field, etcd 3.4.0
to 3.4.3 store no password, and panic when the user logs in."""
_READ_CALLS = frozenset({"UserList", "UserGet", "RoleList", "RoleGet"})
_MAX_CONCURRENT_READS = 32
"""etcd sends each of these reads through Raft. Concurrent ones share a round trip and a sync of the disk."""


def _call_auth_service(stub: Any, call: tuple[str, Mapping[str, Any]]) -> dict[str, Any]:
    """Make one call to etcd's Auth service, and return the response in protobuf's JSON format."""
    name, fields = call
    request = getattr(etcdrpc, f"Auth{name.removeprefix('Auth')}Request")()
    if name == "UserAdd":
        request.MergeFromString(_EMPTY_USER_OPTIONS)

    response = getattr(stub, name)(ParseDict(dict(fields), request), CHANGE_TIMEOUT_SECONDS)
    return MessageToDict(response)


class UserCalls(ClusterSession):
    """The calls that read or change etcd's users, roles and authentication."""

    def authorize(self) -> None:
        """Raise Refused unless the user has permission to change members and take snapshots.

        The check changes nothing. It lists the users, which requires the same role in every version of etcd.
        """
        request = etcdrpc.AuthUserListRequest()
        self._call_on_voter(
            "take snapshots or change members",
            lambda voter: etcdrpc.AuthStub(voter.client.channel).UserList(request, CHANGE_TIMEOUT_SECONDS),
        )

    def auth(self, calls: Sequence[tuple[str, Mapping[str, Any]]]) -> list[dict[str, Any]]:
        """Make calls to etcd's Auth service, and return their responses. The calls run in order, unless all only read.

        A call looks like ``("UserAdd", {"name": "orders"})``. Requests and responses use protobuf's JSON format.
        The first error aborts the remaining calls. Raises Refused before any call if a password cannot be set safely.
        """

        def make_calls(voter: Connection) -> list[dict[str, Any]]:
            make_call = partial(_call_auth_service, etcdrpc.AuthStub(voter.client.channel))
            if any(name not in _READ_CALLS for name, _ in calls):
                return [make_call(call) for call in calls]

            with ThreadPoolExecutor(_MAX_CONCURRENT_READS) as pool:
                return list(pool.map(make_call, calls))

        action = "read or change etcd's users"
        if any("password" in fields for _, fields in calls) and (voter := self._find_voter_for_passwords()):
            connection = self._get_connection(self._get_member_url(voter))
            return self._call_and_log_in_if_refused(action, lambda: make_calls(connection))
        return self._call_on_voter(action, make_calls)

    def _find_voter_for_passwords(self) -> Member | None:
        """Return the voter that must receive a new password, or None if any voter may.

        A member of etcd 3.5 replaces the password with its hash, in a field that 3.4 ignores. Members of 3.4 would
        then accept the empty password for this user. Both versions understand the request of a 3.4 member.

        Raises Refused if a member may run 3.4, but no healthy voter does.
        """
        if not self._healthy_voters or self._are_all_members_newer_than_3_4():
            return None
        if old_voters := [voter for voter in self._healthy_voters if releases.is_3_4(voter.health.version)]:
            return old_voters[0]

        # etcd raises the cluster's version only after it has seen a newer version on every member.
        page = fetch_http_page(self._get_member_url(self._healthy_voters[0]), "/version", self._credentials)
        cluster_version = re.search(r'"etcdcluster":"([^"]*)"', page or "")
        if cluster_version and releases.is_newer_than_3_4(cluster_version[1]):
            return None

        labels = [
            member.label for member in self._members if not releases.is_newer_than_3_4(member.health.version)
        ]
        raise Refused(
            f"{', '.join(labels)} may run etcd 3.4, which would store an empty password for the user",
            "try again when all members are healthy voters",
        )

    def _are_all_members_newer_than_3_4(self) -> bool:
        """Return whether every member, including the learners, has just reported etcd 3.5 or newer."""
        return all(releases.is_newer_than_3_4(member.health.version) for member in self._members)

    def probe_authentication(self) -> bool | None:
        """Return whether authentication is enabled, or None if that is unknown.

        If a member may run etcd 3.4, only a failed login tells, which etcd's alerts count. That is worth it only
        without TLS, where the answer decides whether the data is exposed. No call counts as a client's traffic.
        """
        if not self._healthy_voters or (self._credentials and not self._are_all_members_newer_than_3_4()):
            return None

        try:
            return self.asks_for_users()
        except (Refused, Retryable):
            return None

    def asks_for_users(self) -> bool:
        """Return whether authentication is enabled in etcd."""

        def is_auth_enabled(voter: Connection) -> bool:
            # AuthStatus becomes a Raft entry, on which etcd 3.4 panics, at once and at every later start.
            if not self._are_all_members_newer_than_3_4():
                return voter.detect_authentication()
            status = voter.call_rpc(
                "Auth/AuthStatus", wire.Nothing(), wire.AuthStatusResponse, CHANGE_TIMEOUT_SECONDS
            )
            return bool(status.enabled)

        return self._call_on_voter("read whether authentication is enabled", is_auth_enabled)
