"""The data that a cluster can begin with: whether a snapshot can be restored, and which data is the newest."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from etcd_resize.cloudformation.request import Settings
from etcd_resize.errors import Refused
from etcd_resize.etcd import releases
from etcd_resize.model.membership import Identity
from etcd_resize.model.outlook import Source, Survey
from etcd_resize.model.records import Recovery
from etcd_resize.model.specs import Restoration
from etcd_resize.planning.anew import competing, ranked, time_of
from etcd_resize.planning.rules import quota_obstacle
from etcd_resize.planning.users import login_obstacle
from etcd_resize.services import Services

BCRYPT_BYTES = 72
"""bcrypt ignores the rest of a password."""
LOGIN_ADVICE = "put that one into the secret again. If the cluster works, first change it there, too"
"""If EtcdUser has another password in the snapshot. A cluster that works must accept it, to be restored."""

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class Restorations:
    """All data is read to its end, and comes without the leases that go. The methods raise Refused."""

    services: Services
    settings: Settings
    version: str
    """Of the etcd that reads the data."""
    leases: str
    """One of ``LEASES``."""
    surveys: bool = False
    """Whether the surveys are needed."""

    def of_snapshot(
        self, uri: str, advice: str = "set EtcdPasswordSecret to a secret with that one"
    ) -> tuple[Restoration, Survey]:
        """A snapshot to whose etcd the functions can log in. ``advice``: if EtcdUser has another password in it."""
        settings, described = self.settings, self.services.restore_folder.described(uri)
        source = "EtcdRelease" if settings.release else "EtcdImage" if settings.image else "EtcdVersion"
        obstacle = (
            quota_obstacle(settings.quota, described.size)
            or releases.data_obstacle(self.version, described.version, source)
            or login_obstacle(described.admins, settings.user, tls=settings.trust is not None)
            or (self._wrong_password(described, advice) if described.admins and settings.user else None)
        )
        if obstacle:
            raise obstacle.within(f"cannot restore {uri}")
        return self.of_member([uri])

    def of_this_cluster(self, uri: str) -> tuple[Restoration, Survey]:
        """The same, but not of another cluster. The bucket has a record of each member ever added."""
        restoration, survey = self.of_snapshot(uri, LOGIN_ADVICE)
        members = [
            Identity(self.settings.cluster, name, host)
            for name, _, host in (text.partition("@") for text in restoration.members)
        ]
        if not any(map(self.services.state_store.member, members)):
            names = ", ".join(member.name for member in members)
            raise Refused(
                f"{uri} is of another cluster, whose members are {names}",
                "bring it into a new stack, with --stack and another name",
            )
        return restoration, survey

    def of_member(self, parts: Sequence[str]) -> tuple[Restoration, Survey]:
        """What a member has uploaded. The cluster has worked with it, so there is no more to check."""
        restoration, survey = self.services.restore_folder.prepared(
            self.settings.cluster, parts, self.leases, surveys=self.surveys
        )
        logger.info("leases in the data: %d are revoked, %d stay", survey.revoked, survey.kept)
        return replace(restoration, passwords=()), survey

    def newest(
        self, members: Iterable[Source], last: Recovery
    ) -> tuple[list[Source], Restoration | None, Survey | None]:
        """The newest data that can be used, then all others; and its snapshot, unless a member has it.

        There are no sources without any data. Raises Refused if there are only snapshots that cannot be restored.
        """
        snapshots = [
            *map(self._source, competing(self.services.snapshots.all_uris(self.settings.cluster), last))
        ]
        dated_members = (
            replace(
                member,
                until=max(
                    (older.until for older in snapshots if 0 < older.revision <= member.revision), default=0.0
                ),
            )
            for member in members
        )
        sources = ranked(dated_members, snapshots)
        for index, source in enumerate(sources):
            others = [*sources[:index], *sources[index + 1 :]]
            if source.member:
                return [source, *others], None, None
            try:
                if not source.problem:
                    return [source, *others], *self.of_snapshot(source.uri, LOGIN_ADVICE)
            except Refused as reason:
                sources[index] = replace(source, problem=reason.whole)
        if unfit := [source for source in sources if source.uri != last.origin]:
            raise Refused(
                f"no member has its data any more, and {unfit[0].problem}", "restore another snapshot"
            )
        return [], None, None

    def last_members(self) -> tuple[str, ...]:
        """The members in the newest snapshot, as ``name@host``; none if that cannot be read."""
        with suppress(Refused):
            if newest := self.services.snapshots.newest(self.settings.cluster):
                return self.services.restore_folder.described(newest[1]).members
        return ()

    def _source(self, uri: str) -> Source:
        try:
            return Source("", uri, self.services.restore_folder.described(uri).revision, time_of(uri))
        except Refused as reason:
            return Source("", uri, until=time_of(uri), problem=reason.whole)

    def _wrong_password(self, restoration: Restoration, advice: str) -> Refused | None:
        import bcrypt  # noqa: PLC0415 - few events need it

        password = self.services.secrets.secret(self.settings.secret).encode()
        hashed = dict(restoration.passwords)[self.settings.user].encode()
        if hashed and bcrypt.checkpw(password[:BCRYPT_BYTES], hashed):
            return None
        return Refused(f"its user {self.settings.user} has another password", advice)
