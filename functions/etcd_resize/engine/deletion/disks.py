"""Save the database files of members through their agents, if etcd provides no snapshot of them.

An etcd that has started without a quorum does not answer, and a diverged one is no part of the cluster. This module
stops no etcd, because no function would be left to start it again if the deletion is refused.
"""

from __future__ import annotations

import logging

from etcd_resize.engine.recovery.failed_calls import is_outage
from etcd_resize.engine.recovery.member_data import MemberDataClient
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import Refused, Retryable
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.planning.deletion.deletion_plan import Upload
from etcd_resize.planning.deletion.stakes import DiskReading, describe_unreadable_disk

RESERVE_SECONDS = 60.0
"""The time that an upload leaves for its verification, and for the response to CloudFormation."""

logger = logging.getLogger(__name__)


class DiskSaver:
    """The work of the agents for one Delete event. ``deadline`` is the end of that event, in monotonic seconds."""

    def __init__(self, stack: ManagedStack, deadline: float) -> None:
        self._stack = stack
        self._client = MemberDataClient(stack, stack.state.stack_id, deadline - RESERVE_SECONDS)
        self._split_instances: set[str] = set()
        self.readings: dict[str, DiskReading] = {}
        """The outcome so far, by instance ID."""
        self.has_met_outage = False
        """Whether one of the failures is a call to AWS that may succeed later."""

    def try_to_save(self, upload: Upload) -> str:
        """Read the revision of a member's file if that is unknown, and otherwise upload the file.

        Return the URI of the new snapshot, or an empty string if there is none. A failure is only recorded.
        """
        member = next(
            managed.desired
            for managed in self._stack.state.members
            if upload.instance == (managed.instance or managed.name)
        )
        if upload.is_split:
            self._split_instances.add(upload.instance)

        uri = ""
        try:
            if upload.revision:
                uri = self._upload_file(member, upload)
                reading = DiskReading(upload.revision, is_uploaded=True)
            else:
                reading = self._read_file(member)
        except (Refused, Retryable) as error:
            logger.warning("cannot save the disk of %s: %s", member.name, error)
            reading = DiskReading(upload.revision, problem=error.problem.text)
            self.has_met_outage |= is_outage(error)

        self.readings[upload.instance] = reading
        return uri

    def forget_failures(self) -> None:
        """Let each file be tried again that could not be read or uploaded, unless it is damaged."""
        self.readings = {
            instance: reading
            for instance, reading in self.readings.items()
            if reading.is_damaged or not reading.problem
        }
        self.has_met_outage = False

    def forget_files_of_cluster(self) -> None:
        """Forget the files that a quorum may have written to since they were read."""
        self.readings = {
            instance: reading
            for instance, reading in self.readings.items()
            if instance in self._split_instances
        }

    def _read_file(self, member: DesiredMember) -> DiskReading:
        if revision := self._client.read_revision(member):
            return DiskReading(revision)
        return describe_unreadable_disk(self._get_status(member))

    def _upload_file(self, member: DesiredMember, upload: Upload) -> str:
        """Store the file as a snapshot, and return its URI. Its checksum is wrong if etcd has written meanwhile."""
        now = self._stack.services.clock.time()
        prefix = snapshot_names.format_partial_name_prefix(now)
        if upload.is_split:
            prefix = snapshot_names.format_split_name_prefix(now)
        name = snapshot_names.format_name(prefix, upload.revision, member.name)

        return self._client.save_database(member, name, self._get_status(member).version)

    def _get_status(self, member: DesiredMember) -> InstanceStatus:
        return self._stack.services.proxy.get_instance_statuses([member.identity])[member.identity]
