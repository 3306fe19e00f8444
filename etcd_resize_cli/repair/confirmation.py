"""What ``restore`` and ``repair`` say before they ask. PURE. It says only what the functions have found out."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime

from etcd_resize.model.outlook import AUTO, KEEP, LONGEST_LOCK, Outlook, Source, Survey

SHOWN = 20
"""How many prefixes, and how many Patroni clusters, are named."""
WATCHES = "etcd tells clients that watch keys to read them again."
USERS = {
    "replaced": "etcd's users and their passwords will be those of the snapshot.",
    "disabled": (
        "The snapshot is from before etcd asked for users, so each client can then read and write all keys. After this,"
        " run etcd-resize user list, add the users that are missing, and run etcd-resize user enable-auth."
    ),
}
"""What a restore does to etcd's users."""
PATRONI_ORDER = """An outdated PostgreSQL can become their primary. To lose no row:
  1. Before you go on, note each primary. Stop Patroni and PostgreSQL on its replicas, then on the primary.
  2. When etcd answers again, run patronictl remove SCOPE. This deletes only Patroni's old keys in etcd.
  3. Start Patroni on the primary. When patronictl list shows it as Leader, start the replicas.
If a primary is down, it still starts first. See docs/patroni.md#restore-a-snapshot"""
LEASES_STAY = (
    "so all leases stay, and clients can find locks of the past. If you run Patroni, follow"
    " docs/patroni.md#restore-a-snapshot"
)
OLDER_FUNCTIONS = (
    f"An earlier release has deployed this stack. Its functions cannot revoke leases, {LEASES_STAY}. Run etcd-resize"
    " deploy first if you can."
)


def of_data(survey: Survey, leases: str) -> Iterator[str]:
    """What clients will find in the data. ``leases``: one of ``LEASES``."""
    if survey.revoked or survey.kept:
        rule = (
            f"Those of at most {LONGEST_LOCK // 60} minutes count as locks, unless you add --leases keep."
            if leases == AUTO
            else f"You chose --leases {leases}."
        )
        yield f"Leases: {survey.revoked:,} are revoked with their keys, {survey.kept:,} stay. {rule}"
    if survey.prefixes:
        yield f"  {'revoked':>9}  {'stay':>9}  prefix"
        for leased in survey.prefixes[:SHOWN]:
            yield f"  {leased.revoked:>9,}  {leased.kept:>9,}  {leased.prefix or '(without /)'}"
        if rest := survey.prefixes[SHOWN:]:
            revoked, kept = sum(leased.revoked for leased in rest), sum(leased.kept for leased in rest)
            yield f"  {revoked:>9,}  {kept:>9,}  {len(rest):,} more prefixes"
    if survey.patroni:
        more = f" and {len(survey.patroni) - SHOWN:,} more" if survey.patroni[SHOWN:] else ""
        yield f"The data has the Patroni clusters {', '.join(survey.patroni[:SHOWN])}{more}."
        yield PATRONI_ORDER


def of_restore(outlook: Outlook | None, users: str, leases: str) -> Iterator[str]:
    """``outlook``: None from functions of release 0.5."""
    if users in USERS:
        yield USERS[users]
    yield from of_data(outlook.survey, leases) if outlook and outlook.survey else [OLDER_FUNCTIONS]
    yield f"All writes since the snapshot are lost. {WATCHES}"
    early = "is taken while clients still write, and lacks the writes of the last seconds"
    if outlook is None:
        yield f"If the cluster answers, there is a last snapshot. It {early}."
    elif not outlook.has_quorum:
        yield (
            "The cluster has no quorum on the instances that answer, so a last snapshot can lack acknowledged writes,"
            " and there may be none."
        )
    elif outlook.older:
        yield (
            f"An earlier release has made {', '.join(outlook.older)}, so the last snapshot {early}. To keep these"
            " writes, stop the clients, or run etcd-resize replace --all first."
        )
    else:
        yield "The members stop first, so a last snapshot keeps each write that they have acknowledged."


def of_repair(outlook: Outlook | None, leases: str) -> Iterator[str]:
    """``outlook``: None from functions of release 0.5. Otherwise it has a source."""
    if outlook is None:
        yield "The member with the newest data goes on, even if a snapshot is newer. It may lack writes of any age."
        yield OLDER_FUNCTIONS
        return
    first, *others = outlook.sources
    rival = next((source for source in others if bool(source.member) != bool(first.member)), None)
    unknown = [source for source in outlook.sources if source.member and not source.revision]
    yield (
        "The newest data goes on, which is known when the members have stopped:"
        if unknown
        else ("The newest data goes on:")
    )
    yield f"  {_described(first)}"
    for source in others:
        if source == rival or source.problem or source in unknown:
            yield f"  {'or' if source in unknown or first in unknown else 'not'} {_described(source)}"
    if rival is None:
        yield (
            "  There is no snapshot since the last restore or repair."
            if first.member
            else ("  No member has its data any more.")
        )
    if outlook.survey:
        yield from of_data(outlook.survey, leases)
    unread = [source.member for source in (first, *unknown) if source.member]
    if leases != KEEP and (unknown or (unread and not outlook.survey)):
        why = "an earlier release has made it" if unread[0] in outlook.older else "its data cannot be read"
        yield f"If {unread[0]} goes on, no lease can be revoked, because {why}, {LEASES_STAY}."
    lost = (
        f"Writes after {_time(first.until)} may be lost." if first.until else "Writes of any age may be lost."
    )
    yield f"{lost} {WATCHES}"


def _described(source: Source) -> str:
    what = f"the member {source.member}" if source.member else f"the snapshot {source.uri}"
    facts = [
        *([f"revision {source.revision:,}"] if source.revision else []),
        *([f"complete until {_time(source.until)}"] if source.until else []),
        *filter(None, [source.problem]),
    ]
    return ", ".join([what, *facts])


def _time(seconds: float) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M:%S} UTC"
