"""Add, promote and remove members, and transfer the leadership."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from queue import SimpleQueue
from typing import Any

from etcd3 import etcdrpc

from etcd_resize import membership_pb2 as wire
from etcd_resize.errors import LearnerBehind, Retryable
from etcd_resize.etcd.client.connection import (
    CHANGE_TIMEOUT_SECONDS,
)
from etcd_resize.etcd.client.session import ClusterSession
from etcd_resize.model.membership import (
    Member,
)

CATCH_UP_TIMEOUT_SECONDS = 1.0
"""How long one attempt at a promotion waits for the learner to catch up."""
CATCH_UP_POLL_INTERVAL_SECONDS = 0.01
"""How often an attempt at a promotion checks whether the learner has caught up."""


class MembershipCalls(ClusterSession):
    """The calls that change the members of the cluster or its leader."""

    def add_learner(self, peer_url: str) -> None:
        """Add a learner with the given peer URL to the cluster."""
        request = wire.MemberAddRequest(peerURLs=[peer_url], isLearner=True)
        self._call_rpc_on_voter(f"add {peer_url}", "Cluster/MemberAdd", request)

    def promote(
        self, member: Member, required_index: int = 0, check_preconditions: Callable[[], None] = lambda: None
    ) -> None:
        """Promote a learner to a voter, after it has applied a Raft entry that was committed for this check.

        etcd itself requires only 90% of the leader's index, which a learner still has long after it was cut off.
        Comparing the indexes is not enough either, because they stay equal in an idle cluster.

        Raises LearnerBehind if the learner needs more time. Pass the error's ``required_index`` to the next attempt,
        because under heavy writes, a learner may never reach a target that moves with each attempt.
        ``check_preconditions`` is called after the wait, and can raise an error to prevent the promotion.
        """
        self._wait_for_learner(member, required_index)
        check_preconditions()
        request = wire.MemberPromoteRequest(ID=member.id)
        self._call_rpc_on_voter(f"promote {member.label}", "Cluster/MemberPromote", request)

    def _wait_for_learner(self, learner: Member, required_index: int) -> None:
        """Wait until the learner has applied ``required_index``, or a new entry if that is 0.

        The learner's commit index must also advance during the wait. Otherwise, a learner that was cut off after an
        earlier attempt could pass by applying its backlog.
        """
        initial_commit_index = self._read_raft_status(learner).raftIndex
        new_index = self._call_on_voter(
            f"promote {learner.label}", lambda voter: voter.commit_noop_entry(CHANGE_TIMEOUT_SECONDS)
        )
        required_index = required_index or new_index

        deadline = time.monotonic() + CATCH_UP_TIMEOUT_SECONDS
        while True:
            status = self._read_raft_status(learner)
            is_receiving = status.raftIndex > initial_commit_index
            if is_receiving and status.raftAppliedIndex >= required_index:
                return
            if time.monotonic() >= deadline:
                break
            time.sleep(CATCH_UP_POLL_INTERVAL_SECONDS)

        reason, remedy = (
            ("is still catching up with the leader", "use a faster InstanceType, or reduce the write load")
            if is_receiving
            else ("has received no new entry from the leader", "check port 2380 between all members")
        )
        raise LearnerBehind(f"cannot promote {learner.label}: it {reason}", remedy, required_index)

    def _read_raft_status(self, member: Member) -> Any:
        """Return the status response of ``member``. Raise Retryable if it is missing, or from another member."""
        action = f"read the status of {member.label}"
        url = self._get_member_url(member)
        status = self._call_and_log_in_if_refused(action, self._get_connection(url).read_status)
        if status.header.member_id != member.id:
            raise Retryable(f"cannot {action}: another member answers at {url}")
        return status

    def remove(self, member: Member) -> None:
        """Remove a member from the cluster.

        The request goes to a different voter, because the removed member may exit before it responds.
        """
        request = etcdrpc.MemberRemoveRequest(ID=member.id)
        self._call_on_voter(
            f"remove {member.label}",
            lambda voter: voter.client.clusterstub.MemberRemove(request, CHANGE_TIMEOUT_SECONDS),
            avoid=member,
        )
        # Stop probing the member, so that it can exit by itself. At least up to etcd 3.7.1, a member that was just
        # removed panics on a status request (https://github.com/etcd-io/etcd/issues/21966), and systemd would then
        # restart it.
        urls_of_member = (url for url, member_id in self._member_id_by_url.items() if member_id == member.id)
        self._removed_id_by_url |= dict.fromkeys((*member.client_urls, *urls_of_member), member.id)

    @contextmanager
    def hold_watch_stream(self, member: Member) -> Iterator[Callable[[], bool]]:
        """Keep a watch stream to ``member`` open for the duration of the context.

        The context yields a function that returns whether the member has closed the stream. During a graceful
        shutdown, etcd waits a few seconds for its open streams, and keeps voting in the meantime.
        """
        requests = SimpleQueue[None]()
        stream = etcdrpc.WatchStub(self._get_member_client(member).channel).Watch(iter(requests.get, None))
        try:
            yield stream.done
        finally:
            stream.cancel()
            requests.put(None)

    def move_leader(self, leader: Member, target: Member) -> None:
        """Transfer the leadership from ``leader`` to ``target``. Only the leader accepts this call."""
        request = etcdrpc.MoveLeaderRequest(targetID=target.id)
        client = self._get_member_client(leader)
        self._call_and_log_in_if_refused(
            f"move the leadership to {target.label}",
            lambda: client.maintenancestub.MoveLeader(request, CHANGE_TIMEOUT_SECONDS),
        )
