"""The data of members whose cluster has no quorum, or was stopped. etcd gives none then, so the instances upload it."""

from __future__ import annotations

import logging
from dataclasses import dataclass
from uuid import uuid4

from etcd_resize.aws import retried
from etcd_resize.aws.restore_folder import PART_BYTES
from etcd_resize.errors import Refused, Retryable
from etcd_resize.instance.agent import to_send, to_wake
from etcd_resize.model.membership import DesiredMember
from etcd_resize.model.plan import Plan, Wait
from etcd_resize.model.specs import InstanceStatus, Upload
from etcd_resize.planning.rules import HEALTH_PATIENCE
from etcd_resize.services import COPY_SECONDS
from etcd_resize.stack import Stack
from etcd_resize.steps import Loop

UPLOAD_REMEDY = "check that its subnet may write to the bucket. For a repair, --leases keep needs no upload"

logger = logging.getLogger(__name__)


@dataclass
class MemberData:
    """Orders that change neither the stored state nor the data. Every method raises Refused if it fails."""

    stack: Stack
    stack_id: str
    deadline: float
    """In the clock's monotonic seconds."""

    def revision(self, member: DesiredMember) -> int:
        """The revision in the member's database, whether its etcd runs or not; 0 without readable data."""
        return self._send(member, uuid4().hex, []).revision

    def uploaded(self, member: DesiredMember) -> list[str]:
        """The URIs of the parts of a snapshot of the member's database, into which etcd must not write meanwhile."""
        name = uuid4().hex
        logger.info("%s uploads its data", member.identity.name)
        parts = self.stack.services.restore_folder.invite(self.stack.cluster, name)
        upload = self._send(member, name, [url for _, url in parts])
        if not upload.parts:
            raise Refused(f"{member.identity.name} cannot upload its data: {upload.problem}", UPLOAD_REMEDY)
        return [uri for uri, _ in parts[: upload.parts]]

    def wake(self, member: DesiredMember) -> None:
        """Let a member that rests start its etcd again. For any other member, nothing happens."""
        self._order(member, to_wake(self._proof(member)))

    def _send(self, member: DesiredMember, name: str, urls: list[str]) -> Upload:
        self._order(member, to_send(name, PART_BYTES, urls, self._proof(member)))

        def plan(upload: Upload | None, _: object) -> Plan:
            goal, who = "read the data of a member", member.identity.name
            if upload is None:
                return Plan(goal, (Wait("silent", f"{who} does not answer", HEALTH_PATIENCE),))
            wait = Wait("upload", f"{who} has not uploaded its data yet", COPY_SECONDS, soon=True)
            return Plan(goal, () if upload.name == name else (wait,))

        loop = Loop({}, self.stack.services.clock, self.deadline)
        return loop.run(lambda: self._status(member).upload, plan) or Upload()

    def _status(self, member: DesiredMember) -> InstanceStatus:
        return self.stack.services.members.ask([member.identity])[member.identity]

    def _proof(self, member: DesiredMember) -> str:
        """With TLS, an order has a certificate of the instance. A new one would have to be written down."""
        if not self.stack.authority:
            return ""
        self.stack.services.instances.confirm(member, self.stack_id)
        return self._status(member).certificate + self.stack.authority.revoked()

    def _order(self, member: DesiredMember, text: str) -> None:
        """These orders do no harm twice, so they are repeated for a while."""
        members, clock = self.stack.services.members, self.stack.services.clock
        retried(lambda: members.order(member.identity, text), (Retryable,), HEALTH_PATIENCE, 1, clock)
