"""Check whether a snapshot can be restored, and prepare it for that.

Only a snapshot that is proved to be damaged or absent raises ``UnusableSource``. An intact one that does not fit the
stack raises another ``Refused``, whose remedy leads to its data.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace

from etcd_resize.cloudformation.properties import Settings
from etcd_resize.cloudformation.schemas import MAX_CLUSTER_SIZE
from etcd_resize.engine.services import Services
from etcd_resize.errors import Refused
from etcd_resize.instance.userdata import RENDERERS
from etcd_resize.model.identity import Identity
from etcd_resize.model.records import RecoveryRecord
from etcd_resize.model.recovery.patroni import PatroniCluster, PatroniHandling
from etcd_resize.model.recovery.preview import LEASES_KEEP, LeaseSummary, RecoverySource
from etcd_resize.model.specs import RestoreSnapshot
from etcd_resize.planning.recovery.data_loss import record_failure
from etcd_resize.planning.recovery.plans import (
    describe_unread_snapshot,
)
from etcd_resize.planning.recovery.snapshot_lineage import replace_expired_origin
from etcd_resize.planning.snapshot_fit import RestoreTarget, find_new_stack_misfit, find_own_stack_misfit

BCRYPT_MAX_BYTES = 72
"""bcrypt ignores everything in a password after this many bytes."""
LOGIN_MISMATCH_REMEDY = (
    "store the snapshot's password in the secret. If the cluster is working, first set it in etcd, too"
)
"""The remedy if EtcdUser has a different password in the snapshot. A working cluster must accept that password
before it can be restored."""

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class RestoreSources:
    """Validates and prepares the data from which a cluster can start.

    The data is always read completely, and the leases to revoke are removed from it. The methods raise Refused.
    """

    services: Services
    settings: Settings
    version: str
    """The version of the etcd that will read the data."""
    leases: str
    """What happens to the leases: one of ``LEASE_POLICIES``."""
    summarize: bool = False
    """Whether the full summary of the leases is needed, for which all keys are read."""
    pause_patroni: bool = False
    """Whether the Patroni clusters are paused in the data."""
    find_live_patroni: Callable[[int], tuple[PatroniCluster, ...] | None] | None = None
    """The search for Patroni clusters in the data that a snapshot replaces. It takes the snapshot's revision, and
    returns None if the result is unknown. A new stack has no such data."""

    def validate_snapshot_and_revoke_leases(self, uri: str) -> tuple[RestoreSnapshot, LeaseSummary]:
        """Check that a new stack can start from a snapshot, and remove the leases that must not survive the restore.

        Returns the description of the resulting snapshot in S3, and a summary of its leases.
        """
        snapshot = self.services.restore_folder.describe_snapshot(uri)
        if misfit := find_new_stack_misfit(snapshot, self._build_target()):
            raise misfit.with_context(f"cannot restore {uri}")

        return self._revoke_leases_and_check_password(
            snapshot, "set EtcdPasswordSecret to a secret with the snapshot's password"
        )

    def validate_own_snapshot_and_revoke_leases(self, uri: str) -> tuple[RestoreSnapshot, LeaseSummary]:
        """Check that an existing stack can restore a snapshot, and remove the leases that must not survive that.

        Returns the description of the resulting snapshot in S3, and a summary of its leases.
        """
        snapshot = self.services.restore_folder.describe_snapshot(uri)
        if misfit := find_own_stack_misfit(snapshot, self._build_target()):
            # Damage can change the version or a user, and a damaged snapshot must not block a repair.
            self._verify_checksum(uri)
            raise misfit.with_context(f"cannot restore {uri}")

        return self._revoke_leases_and_check_password(snapshot, LOGIN_MISMATCH_REMEDY)

    def prepare_snapshot_and_check_same_cluster(self, uri: str) -> tuple[RestoreSnapshot, LeaseSummary]:
        """Validate a snapshot, remove the leases to revoke, and check that it was taken from this cluster.

        Raises Refused for a snapshot of another cluster. The snapshot is recognized by its members, because the
        bucket has a record of every member that was ever added.
        """
        snapshot, lease_summary = self.validate_own_snapshot_and_revoke_leases(uri)

        cluster = self.settings.cluster
        members = [text.rpartition("@") for text in snapshot.members]
        # etcd 3.5.16, for example, stores a member that has joined without its name, so each possible name is tried.
        own_names = [f"{cluster}-{number}" for number in range(1, MAX_CLUSTER_SIZE + 1)]
        identities = (
            Identity(cluster, name, host)
            for stored_name, _, host in members
            for name in ([stored_name] if stored_name else own_names)
        )

        if not any(map(self.services.state_store.read_member_record, identities)):
            names = ", ".join(name or host for name, _, host in members)
            raise Refused(
                f"{uri} is a snapshot of another cluster, whose members are {names}",
                "restore it into a new stack, with --stack and another name. To copy keys from it into this cluster,"
                " add --prefix",
            )
        return snapshot, lease_summary

    def join_snapshot_parts_and_revoke_leases(
        self, parts: Sequence[str], live_patroni: tuple[PatroniCluster, ...] | None = ()
    ) -> tuple[RestoreSnapshot, LeaseSummary]:
        """Join these S3 objects into one snapshot, and remove the leases that must not survive the restore.

        Returns the description of the snapshot, and a summary of its leases. The quota, the version and the users
        are not checked, because the cluster has already worked with data that a member uploads.

        ``live_patroni`` is explained in ``PatroniHandling``. The default fits the upload of a member.
        """
        patroni = PatroniHandling(self.pause_patroni and self.leases != LEASES_KEEP, live_patroni)
        snapshot, lease_summary = self.services.restore_folder.join_snapshot_parts_and_revoke_leases(
            self.settings.cluster, parts, self.leases, patroni, summarize=self.summarize
        )
        logger.info("leases in the data: %d are revoked, %d stay", lease_summary.revoked, lease_summary.kept)
        return replace(snapshot, passwords=()), lease_summary

    def _build_target(self) -> RestoreTarget:
        settings = self.settings
        version_parameter = (
            "EtcdRelease" if settings.release else "EtcdImage" if settings.image else "EtcdVersion"
        )
        return RestoreTarget(
            cluster=settings.cluster,
            quota=settings.quota,
            volume_gib=settings.volume_gib,
            version=self.version,
            version_parameter=version_parameter,
            install_method=RENDERERS[settings.dialect].install_method,
            user=settings.user,
            secret=settings.secret,
            can_log_in_by_certificate=settings.tls_settings is not None and settings.client_cert_auth,
        )

    def _verify_checksum(self, uri: str) -> None:
        """Read a whole snapshot without editing it, and raise UnusableSource if it is damaged."""
        self.services.restore_folder.join_snapshot_parts_and_revoke_leases(
            self.settings.cluster, [uri], LEASES_KEEP, PatroniHandling(), summarize=False
        )

    def _revoke_leases_and_check_password(
        self, snapshot: RestoreSnapshot, login_remedy: str
    ) -> tuple[RestoreSnapshot, LeaseSummary]:
        """Prepare a snapshot, and raise Refused with ``login_remedy`` if EtcdUser has another password in it.

        The preparation verifies the checksum, and must come first. A password's hash names its own cost, so a damaged
        one could keep bcrypt busy for days.
        """
        live_patroni = self.find_live_patroni(snapshot.revision) if self.find_live_patroni else None
        prepared = self.join_snapshot_parts_and_revoke_leases([snapshot.uri], live_patroni)

        if snapshot.admins and self.settings.user and not self._has_password_of_secret(snapshot):
            raise Refused(
                f"cannot restore {snapshot.uri}: its user {self.settings.user} has another password",
                login_remedy,
            )
        return prepared

    def _has_password_of_secret(self, snapshot: RestoreSnapshot) -> bool:
        """Return whether EtcdUser has the same password in the snapshot as in the secret."""
        import bcrypt  # noqa: PLC0415 - few events need it

        password = self.services.secrets.read_password(self.settings.secret).encode()
        password_hash = dict(snapshot.passwords)[self.settings.user].encode()
        try:
            return bcrypt.checkpw(password[:BCRYPT_MAX_BYTES], password_hash)
        except (
            ValueError
        ):  # The user has no password, or etcd was given something else than a hash of bcrypt.
            return False


def replace_origin_if_unreadable(
    services: Services, last_recovery: RecoveryRecord, uris: Iterable[str]
) -> RecoveryRecord:
    """Return the record with one of ``uris`` that has the same data, if its own snapshot can no longer be read."""
    replaced = replace_expired_origin(last_recovery, uris)
    if (
        replaced != last_recovery
        and describe_snapshot_as_source(services, last_recovery.snapshot_uri, last_recovery).problem
    ):
        return replaced
    return last_recovery


def describe_snapshot_as_source(
    services: Services, uri: str, last_recovery: RecoveryRecord
) -> RecoverySource:
    """Describe the snapshot at ``uri`` as a candidate from which a repair could start.

    If the snapshot cannot be read, the result has the reason, and the revision that is known without reading it.
    """
    source = describe_unread_snapshot(uri, last_recovery)
    try:
        return replace(source, revision=services.restore_folder.describe_snapshot(uri).revision)
    except Refused as reason:
        return record_failure(source, reason)
