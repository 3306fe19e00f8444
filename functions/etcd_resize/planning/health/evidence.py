"""Combine what etcd, its agent and the history say about a member, and warn of trouble before it stops etcd.

This module does no I/O. The module ``causes`` explains members that are not healthy any more.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from etcd_resize.errors import Problem
from etcd_resize.etcd import releases
from etcd_resize.etcd.tuning import estimate_usable_memory_bytes
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.health.history import HealthHistory, MemberHistory
from etcd_resize.model.health.report import MemberFigures
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import DATABASE_FILE, READY, WAL_FILES, InstanceStatus
from etcd_resize.model.membership import ClusterView, Health, format_hex_id
from etcd_resize.model.probes.load import ClientLoad
from etcd_resize.model.probes.member_metrics import SLOW_FSYNC_SECONDS, MemberMetrics
from etcd_resize.planning.health.load import (
    RESERVED_FILES,
    describe_memory_usage,
    find_overload,
    is_memory_exhausted_for_unknown_reason,
    is_running_out_of_files,
    is_starved,
)
from etcd_resize.planning.health.trends import DROPOUT_WINDOW_SECONDS, SLOW_FSYNC_WINDOW_SECONDS, is_flapping

MIB = 1024**2
LOW_DISK_FRACTION = 0.15
"""A disk is filling up if its free space is below both this fraction of its size and ``LOW_DISK_BYTES``."""
LOW_DISK_BYTES = 5 * 1024 * MIB
"""A disk with at least this much free space is not filling up, whatever its size is."""
FULL_DISK_BYTES = 64 * MIB
"""etcd cannot run with less free space than this, because it allocates its next log file in advance."""
LOW_INODES = 1000
"""A disk is also filling up if it has room for fewer files than this."""
SLOW_FSYNCS_FOR_WARNING = 5
"""The number of recent slow fsyncs from which the report warns, even if the member is healthy."""
DISK_HELP = "docs/incidents/disk-full.md"
DELETED_FILES_HELP = "docs/incidents/deleted-files.md"
MEMORY_REMEDY = (
    "unless a client leaks watches or connections, replace it with an InstanceType that has more memory"
)
OPEN_FILES_REMEDY = "find the client that leaks connections. A restart of the member closes them"
SLOW_VOLUME_REMEDY = "a replacement gets a new volume. If that is slow as well, reduce the clients' writes"


@dataclass(frozen=True)
class MemberEvidence:
    """Everything that is known about one of the stack's members. Each part may be missing."""

    name: str
    member_id: str = ""
    """The member's ID in hexadecimal, or empty if no member has reported it."""
    health: Health | None = None
    """The result of probing the member, or None if there is no view of the cluster."""
    status: InstanceStatus = field(default_factory=InstanceStatus)
    metrics: MemberMetrics | None = None
    history: MemberHistory | None = None
    address: str = ""
    is_learner: bool = False
    instance_type: str = ""
    """The type with which the stack has launched the member's instance, or empty if it is unknown."""
    had_deleted_files: bool = False
    """Whether the history remembers deleted files on the member's instance."""

    @property
    def is_responding(self) -> bool:
        """Return whether etcd responds at its client port, with or without a quorum.

        The probe precedes the metrics, so a member with a fatal error and no metrics has exited in between.
        """
        return bool(self.metrics or (self.health and self.health.reachable and not self.status.fatal_error))

    @property
    def is_running(self) -> bool | None:
        """Return whether the agent finds a process of etcd, or None if it does not know."""
        if self.status.etcd_uptime_seconds is not None:
            return True
        return False if self.status.unit_state in {"inactive", "failed"} else None

    @property
    def exits(self) -> int | None:
        """Return how often etcd has exited. systemd's count comes second, as it can include attempts to join."""
        return self.status.exit_count or self.status.restarts

    @property
    def is_serving(self) -> bool:
        """Return whether etcd serves its clients."""
        return bool(self.health and self.health.serving)

    @property
    def recent_slow_fsyncs(self) -> int | None:
        """Return the number of slow fsyncs within ``SLOW_FSYNC_WINDOW_SECONDS``, or None if it is unknown."""
        # etcd times an fsync by the clock, so its figures say nothing about the volume while it waits for a CPU.
        if self.history is None or self.history.slow_fsyncs is None or is_starved(self.status.cpu):
            return None
        total = sum(count for _, count in self.history.new_slow_fsyncs)
        # Without current metrics, the history can prove that there were slow fsyncs, but not that there were none.
        return total if total or self.metrics else None

    @property
    def open_files(self) -> tuple[int, int] | None:
        """Return how many file descriptors etcd uses and how many it may use, or None if that is unknown."""
        if self.metrics and self.metrics.open_files is not None and self.metrics.max_open_files:
            return self.metrics.open_files, self.metrics.max_open_files
        # An etcd without free descriptors cannot serve its metrics.
        if self.status.open_files is not None and self.status.max_open_files:
            return self.status.open_files, self.status.max_open_files
        return None

    @property
    def client_load(self) -> ClientLoad | None:
        """Return what the clients demand of the member, or None if its metrics are unknown."""
        load = self.metrics.client_load if self.metrics else None
        return load and replace(load, memory_limit=estimate_usable_memory_bytes(self.instance_type))

    @property
    def deleted_files(self) -> tuple[str, ...]:
        """Return the files that were deleted, and whose data a running etcd still has.

        A silent etcd counts, too, because it may only be slow or hidden from the functions. One that has exited since
        the deletion has already lost the data.
        """
        has_exited = not self.is_running or self.status.fatal_error or self.status.data_lost
        return () if has_exited and not self.is_responding else self.status.deleted_files

    def describe_low_disk(self) -> str:
        """Return a text such as "10 MiB of 700 MiB free" if a disk is filling up, or else an empty string."""
        status = self.status
        for free, total, inodes, suffix in (
            (status.disk_free_bytes, status.disk_total_bytes, status.disk_free_inodes, ""),
            (
                status.root_disk_free_bytes,
                status.root_disk_total_bytes,
                status.root_disk_free_inodes,
                " on the root volume",
            ),
        ):
            if free is not None and total and free < min(LOW_DISK_FRACTION * total, LOW_DISK_BYTES):
                return f"{free // MIB:,} MiB of {total // MIB:,} MiB free{suffix}"
            if inodes is not None and inodes < LOW_INODES:
                return f"{inodes} inodes free{suffix}"
        return ""

    def describe_open_files(self) -> str:
        """Return a text such as "900 of its 1,024 file descriptors" if few are left, or else an empty string."""
        if self.open_files is None:
            return ""
        used, limit = self.open_files
        return f"{used:,} of its {limit:,} file descriptors" if is_running_out_of_files(used, limit) else ""


def collect_evidence(
    identity: Identity,
    view: ClusterView | None,
    statuses: Mapping[Identity, InstanceStatus],
    metrics_by_address: Mapping[str, MemberMetrics],
    history: HealthHistory,
) -> MemberEvidence:
    """Collect what an examination of the cluster has found out about one of the stack's members."""
    member = view.find_member_by_url(identity.peer_url) if view else None
    metrics = metrics_by_address.get(identity.address)
    member_id = format_hex_id(member.id) if member else metrics.member_id if metrics else ""
    return MemberEvidence(
        identity.name,
        member_id,
        health=member.health if member else None,
        status=statuses.get(identity, InstanceStatus()),
        metrics=metrics,
        history=history.members.get(member_id) or history.learners.get(member_id),
        address=identity.address,
        is_learner=bool(member and member.is_learner),
    )


def list_instances_with_deleted_files(
    evidence: Mapping[str, MemberEvidence], previous: HealthHistory
) -> tuple[str, ...]:
    """Return the instances whose data may exist only in a running etcd. ``evidence`` is keyed by instance ID.

    An instance of the ``previous`` history stays in the list until its agent has checked the files again.
    """
    remembered = previous.instances_with_deleted_files
    return tuple(
        instance
        for instance, member in sorted(evidence.items())
        if member.deleted_files or (instance in remembered and not _has_checked_files(member.status))
    )


def _has_checked_files(status: InstanceStatus) -> bool:
    """Return whether an agent's answer says anything about deleted files.

    The agent skips that check if systemd does not answer. It then omits the unit's state, too.
    """
    return status.state == READY and status.unit_state is not None


def is_disk_full(status: InstanceStatus) -> bool:
    """Return whether an agent reports that the disk with etcd's data has too little room for etcd to run."""
    free = status.disk_free_bytes
    return (free is not None and free < FULL_DISK_BYTES) or status.disk_free_inodes == 0


def describe_memory_kills(count: int) -> str:
    """Return a clause that says how often the kernel has killed etcd."""
    times = "once" if count == 1 else f"{count} times"
    return f"the kernel has killed etcd {times} in the last hour, because the instance ran out of memory"


def describe_slow_fsyncs(count: int) -> str:
    """Return a clause that says how many recent fsyncs were slow."""
    return (
        f"{count} {'fsync' if count == 1 else 'fsyncs'} took more than {SLOW_FSYNC_SECONDS * 1000:.0f} ms"
        f" in the last {SLOW_FSYNC_WINDOW_SECONDS / 60:.0f} minutes"
    )


def find_early_warnings(members: Sequence[MemberEvidence], now: float) -> Iterator[Problem]:
    """Yield warnings about members that keep dropping out, and about those that work but may stop soon."""
    yield from _find_deleted_files(members)
    yield from filter(None, [find_overload({member.name: member.client_load for member in members})])

    serving = [member for member in members if member.is_serving]
    if low := {member.name: text for member in serving if (text := member.describe_low_disk())}:
        figures = ", ".join(f"{name} has {text}" for name, text in low.items())
        yield Problem(
            "disk",
            f"a disk is filling up, and etcd stops when it is full. {figures}",
            f"a replacement gets an empty volume, and VolumeSize makes it larger ({DISK_HELP})",
            f"etcd-resize replace {format_command(*low)}",
        )

    for member in members:
        if member.history and is_flapping(member.history, now):
            yield Problem(
                "flapping",
                f"{member.name} keeps coming and going. It has dropped out of the cluster at least"
                f" {len(member.history.dropouts)} times in the last {DROPOUT_WINDOW_SECONDS / 60:.0f} minutes",
                f"etcd-resize logs {format_command(member.name)} shows whether etcd restarts or loses its connections."
                f" etcd-resize replace {format_command(member.name)} moves it to a new instance",
                member=member.member_id,
            )

    for member in serving:
        if not member.is_learner:  # The module ``causes`` reports the same about a learner.
            yield from _find_resource_warnings(member)


def advise_saving_without_quorum(statuses: Sequence[InstanceStatus]) -> str:
    """Return how to save the data of members with deleted files, while the stack can take no snapshot."""
    advice = "Bring the others back, because a quorum can save the data"
    if not all(map(_can_send_snapshot, statuses)):
        return f"{advice}. Request no snapshot, which could crash this version of etcd ({DELETED_FILES_HELP})"
    return (
        f"{advice}. If they are lost, save it with etcdctl snapshot save on a host in the VPC, and restore that file"
        f" ({DELETED_FILES_HELP}#without-a-quorum)"
    )


def _can_send_snapshot(status: InstanceStatus) -> bool:
    """Return whether a member's etcd is known to survive the request for a snapshot."""
    return DATABASE_FILE not in status.deleted_files or releases.can_copy_deleted_database(status.version)


def _find_deleted_files(members: Sequence[MemberEvidence]) -> Iterator[Problem]:
    """Yield a warning if members work with files that were deleted, with the commands that save their data."""
    if not (affected := [member for member in members if member.deleted_files]):
        return

    subjects = [
        f"the {label} of {', '.join(names)}"
        for file, label in ((DATABASE_FILE, "database file"), (WAL_FILES, "write-ahead log"))
        if (names := [member.name for member in affected if file in member.deleted_files])
    ]

    commands = [
        "etcd-resize snapshot",
        format_command("etcd-resize", "replace", *(member.name for member in affected)),
    ]
    statuses = [member.status for member in affected]
    if not all(map(_can_send_snapshot, statuses)):
        # This writes the database to a new file of the same name.
        commands.insert(0, "etcd-resize defragment")

    advice = f"Save their data now, and replace them ({DELETED_FILES_HELP})"
    if not any(member.is_serving for member in members):
        advice = advise_saving_without_quorum(statuses)

    yield Problem(
        "deleted-files",
        f"{' and '.join(subjects)} {'was' if len(subjects) == 1 else 'were'} deleted. etcd still has the data, but"
        " only until it stops",
        f"do not restart or reboot these members. {advice}",
        " && ".join(commands),
    )


def _find_resource_warnings(member: MemberEvidence) -> Iterator[Problem]:
    """Yield warnings about the volume, the memory and the file descriptors of a member that still serves."""
    name = member.name
    member_id = member.member_id
    if member.status.disk_read_only:
        text = f"the disk of {name} is read-only, so etcd will stop"
        yield Problem("read-only", text, "", f"etcd-resize replace {format_command(name)}", member_id)

    if kills := member.status.memory_kills:
        text = f"{name} runs again, but {describe_memory_kills(kills)}"
        yield Problem("out-of-memory", text, MEMORY_REMEDY, member=member_id)
    elif (load := member.client_load) and is_memory_exhausted_for_unknown_reason(load):
        text = f"{name} is running out of memory ({describe_memory_usage(load)})"
        yield Problem("out-of-memory", text, MEMORY_REMEDY, member=member_id)

    if open_files := member.describe_open_files():
        text = (
            f"{name} uses {open_files}, and accepts no more connections when only {RESERVED_FILES} are left"
        )
        yield Problem("open-files", text, OPEN_FILES_REMEDY, member=member_id)

    if (slow_fsyncs := member.recent_slow_fsyncs or 0) >= SLOW_FSYNCS_FOR_WARNING:
        text = f"the volume of {name} is slow ({describe_slow_fsyncs(slow_fsyncs)})"
        yield Problem("slow-fsync", text, SLOW_VOLUME_REMEDY, member=member_id)


def collect_figures(member: MemberEvidence) -> MemberFigures:
    """Collect the figures of a member for the health report."""
    status = member.status
    metrics = member.metrics
    open_files, max_open_files = member.open_files or (None, None)
    return MemberFigures(
        responding=member.is_responding,
        running=member.is_running,
        data_lost=status.data_lost if status.is_known else None,
        fatal_error=status.fatal_error,
        disk_free=status.disk_free_bytes,
        disk_size=status.disk_total_bytes,
        disk_read_only=status.disk_read_only,
        memory_kills=status.memory_kills,
        open_files=open_files,
        max_open_files=max_open_files,
        started_at=metrics.started_at if metrics else None,
        leader_changes=metrics.leader_changes if metrics else None,
        slow_fsyncs=member.recent_slow_fsyncs,
        cpu=status.cpu,
        client_load=member.client_load,
        deleted_files=member.deleted_files,
        had_deleted_files=member.had_deleted_files,
        database_revision=status.revision or status.database_revision,
        activating_seconds=status.etcd_uptime_seconds if status.unit_state == "activating" else None,
        exits=member.exits,
        can_upload=status.upload is not None if status.is_known else None,
        dropouts=len(member.history.dropouts) if member.history else None,
    )
