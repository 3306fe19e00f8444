"""The certificates of applications: which are issued and revoked, and which will stop working. PURE."""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from itertools import chain, count

from etcd_resize.errors import REPAIR, Problem, Refused
from etcd_resize.model.issued import SHARED, Clients, Issued
from etcd_resize.model.records import ManagedMember
from etcd_resize.planning.users import ROOT, Account

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,63}")
"""Also the name of a folder, and of a user in etcd."""
MOST_REVOKED = 800
"""An agent reads 64 KiB of an order, and a revoked certificate takes 53 bytes. The rest is for members that leave."""
DAY_SECONDS = 86400.0
KUBERNETES_KEYS = ((b"/registry/", b"/registry0"), (b"compact_rev_key", b"compact_rev_key\0"))
"""The ranges of keys that kube-apiserver writes by default."""


def check_new(clients: Clients, name: str, own: Collection[str], *, kubernetes: bool = False) -> None:
    """Raise Refused if no new application can have this name. ``own``: see ``users.own_names``."""
    if not NAME.fullmatch(name):
        raise Refused(
            f"the name {name!r} is not valid",
            "it must be a letter or digit, then up to 63 of these or of . _ @ -, like orders",
        )
    if name in {*own, SHARED}:
        raise Refused(f"the cluster itself uses the name {name}", "choose another one")
    existing = clients.of(name)
    if existing and kubernetes and not existing[-1].kubernetes:  # A renewal would keep the kind.
        raise Refused(
            f"the client {name} exists, and its certificate is not for Kubernetes",
            f"choose another name, or run etcd-resize client revoke {name} first",
        )
    if existing:
        raise Refused(
            f"the client {name} exists", f"choose another name, or run etcd-resize client renew {name}"
        )


def check_user(account: Account) -> None:
    """Raise Refused if Kubernetes cannot be this user, whose password would then give the role root."""
    if account.roles and ROOT not in account.roles:
        raise Refused(
            f"Kubernetes needs the role root, and the user {account.name} exists without it",
            f"choose another name, or run etcd-resize user remove {account.name} first",
        )


def current(clients: Clients, name: str) -> list[Issued]:
    """Like ``Clients.of``, but raises Refused if there are none."""
    if certificates := clients.of(name):
        return certificates
    if revoked := [issued for issued in clients.certificates if issued.name == name]:
        raise Refused(
            f"the certificate of {name} is revoked", f"for a new one, run {_format_add_command(revoked[-1])}"
        )
    raise Refused(f"there is no client {name}", "run etcd-resize client list")


def _format_add_command(previous: Issued) -> str:
    """Build the command that issues a certificate of the same kind as ``previous``, into the same secret."""
    words = ["etcd-resize", "client", "add", previous.name]
    if previous.kubernetes:
        words.append("--kubernetes")
    if previous.secret:
        words += ["--secret", previous.secret]
    return shlex.join(words)


def with_issued(clients: Clients, new: Issued, now: float) -> Clients:
    """With one more certificate, and without the expired ones, except for the newest of each other application."""
    newest = [issued for issued in clients.newest if issued.name != new.name]
    kept = (issued for issued in clients.certificates if issued.expires > now or issued in newest)
    return replace(clients, certificates=(*kept, new))


def with_shared(clients: Clients, bundle: Issued, now: float, *, everywhere: bool = False) -> Clients:
    """With this shared bundle. ``everywhere``: the user replaces all earlier ones, so their ends no longer matter."""
    if all(issued.serial != bundle.serial for issued in clients.certificates):
        clients = with_issued(clients, bundle, now)
    earlier = [issued for issued in clients.of(SHARED) if everywhere and issued.serial != bundle.serial]
    return replace(
        clients, certificates=tuple(issued for issued in clients.certificates if issued not in earlier)
    )


def to_revoke(clients: Clients, name: str, *, old: bool = False, serial: str = "") -> list[Issued]:
    """All certificates of an application, its ``old`` ones, or that with a ``serial``. Raises Refused for none."""
    if name == SHARED:
        raise Refused(
            "the shared bundle cannot be revoked",
            "change the certificate authority, see docs/tls.md#change-the-certificate-authority",
        )
    certificates = current(clients, name)
    chosen = [issued for issued in certificates[: -1 if old else None] if serial in {"", issued.serial}]
    if not chosen:
        raise Refused(f"{name} has no older certificate", "to revoke its only one, leave out --old")
    return chosen


def with_revoked(
    clients: Clients, chosen: Collection[Issued], members: Collection[str], listed: int
) -> Clients:
    """With these certificates revoked, which neither the members at these addresses nor the copy know yet.

    ``listed``: how many certificates the revocation list has. Raises Refused if it is full.
    """
    if listed + len(chosen) > MOST_REVOKED:
        raise Refused(
            f"the revocation list is full, with {listed} certificates of the last three years",
            "change the certificate authority instead, see docs/tls.md#change-the-certificate-authority",
        )
    certificates = (
        replace(issued, revoked=True) if issued in chosen else issued for issued in clients.certificates
    )
    uninformed = tuple(sorted({*clients.uninformed, *members}))
    return replace(clients, certificates=tuple(certificates), uninformed=uninformed, uncopied=True)


def state_of(issued: Issued, authorities: Sequence[int], now: float) -> str:
    """Whether members accept a certificate, and its client the members. ``authorities``: TlsAuthorities."""
    if issued.revoked:
        return "revoked"
    if issued.expires <= now:
        return "expired"
    trusted = issued.authorities[0] in authorities and authorities[0] in issued.authorities
    return "valid" if trusted else "untrusted"


def days_left(clients: Clients, authorities: Sequence[int], now: float) -> dict[Issued, float]:
    """The days of each application's newest certificate, and of the oldest shared one that clients may still use."""
    shared = [issued for issued in clients.of(SHARED) if state_of(issued, authorities, now) == "valid"]
    return {issued: (issued.expires - now) / DAY_SECONDS for issued in (*clients.newest, *shared[:1])}


def find_rejected(clients: Clients, authorities: Sequence[int], now: float) -> list[str]:
    """Return the names of the applications that cannot connect, because their files have expired or are untrusted."""
    return [issued.name for issued in clients.newest if state_of(issued, authorities, now) != "valid"]


def warnings(clients: Clients, authorities: Sequence[int], now: float, limit: float) -> Iterator[Problem]:
    """Report the clients that cannot connect, or soon cannot. ``limit`` is the warning period in days.

    There is one warning for each cause, the most urgent first, because a cause often affects all clients at once.
    """
    remaining = days_left(clients, authorities, now)
    expired, untrusted, valid = (
        [issued for issued in clients.newest if state_of(issued, authorities, now) == state]
        for state in ("expired", "untrusted", "valid")
    )
    expiring = [issued for issued in valid if remaining[issued] < limit]
    outdated = [issued for issued in valid if issued not in expiring and _is_outdated(issued, authorities)]

    install = "and install the new files"
    if expired:
        date = day(max(issued.expires for issued in expired))
        yield _warn_clients(
            expired,
            f"the certificate of {expired[0].name} expired on {date}",
            f"cannot connect, because their certificates have expired, the last on {date}",
            install,
        )
    if untrusted:
        cause = "cannot connect, because the certificate authority has changed"
        yield _warn_clients(untrusted, f"{untrusted[0].name} {cause}", cause, install)
    if expiring:
        expiring.sort(key=remaining.__getitem__)
        when = f"in {remaining[expiring[0]]:.0f} days"
        yield _warn_clients(
            expiring,
            f"the certificate of {expiring[0].name} expires {when}",
            f"have certificates that expire soon, the first {when}",
            install,
        )
    for issued, days in remaining.items():
        if issued.name == SHARED and days < limit:
            text = f"a shared bundle that clients may have expires in {days:.0f} days"
            yield Problem("client", text, f"renew it, {install}", f"etcd-resize client renew {SHARED}")
    if outdated:
        files = "files from before the last change of TlsAuthorities"
        yield _warn_clients(
            outdated, f"{outdated[0].name} has its {files}", f"have {files}", "before the next change"
        )


def _is_outdated(issued: Issued, authorities: Sequence[int]) -> bool:
    """Check whether a client got its files before the last change of TlsAuthorities."""
    return issued.authorities[0] != authorities[0] or not {*authorities} <= {*issued.authorities}


def _warn_clients(affected: Sequence[Issued], singular: str, plural: str, advice: str) -> Problem:
    """Build one warning for clients with the same problem. Its command renews the first of them.

    ``singular`` is the whole text for one client, and ``plural`` follows the number of several. ``advice`` ends the
    remedy.
    """
    command = f"etcd-resize client renew {affected[0].name}"
    if len(affected) == 1:
        return Problem("client", singular, f"renew its certificate, {advice}", command)
    names = ", ".join(issued.name for issued in affected)
    return Problem(
        "client", f"{len(affected)} clients {plural} ({names})", f"renew each certificate, {advice}", command
    )


def unfinished(
    clients: Clients, members: Mapping[str, str], copy_bucket: str, managed: Iterable[ManagedMember]
) -> Iterator[Problem]:
    """Report where a revoked certificate may still work.

    ``members`` has the names of all members by address, and ``managed`` are the stack's own members.
    """
    if names := sorted(members[address] for address in clients.uninformed if address in members):
        text = (
            f"the revocation list has not reached {', '.join(names)}, where revoked certificates still work"
        )
        remedy = "bring back what is down"
        # Members of release 0.2 cannot receive the list. They have no recorded release, which is also true
        # of some later members.
        if unversioned := [
            member.name
            for member in managed
            if member.identity.address in clients.uninformed and not member.made_with["Release"]
        ]:
            remedy += f", and replace {', '.join(unversioned)}, which may be too old to receive the list"
        yield Problem(
            "revocation", text, f"{remedy}. The list is sent again each hour, and by {REPAIR}", REPAIR
        )
    if clients.uncopied and copy_bucket:
        text = f"the revocation list has not reached {copy_bucket}, so a restore from there would undo a revocation"
        yield Problem("revocation", text, f"run {REPAIR}, which tries again and prints the reason", REPAIR)


def locked_out(clients: Clients, accounts: Collection[Account], *, has_kubernetes: bool) -> Iterator[Problem]:
    """The clients that etcd refuses when it asks for users. ``has_kubernetes``: whether it has keys of Kubernetes."""
    roles = {account.name: account.roles for account in accounts}
    for issued in clients.newest:
        name = issued.name
        if issued.kubernetes and ROOT not in roles.get(name, ()):
            text = f"{name} would be locked out, because Kubernetes needs the user {name} with the role root"
            yield Problem("client", text, f"run etcd-resize client renew {name}, which adds it")
        elif name not in roles:
            text = f"{name} would be locked out, unless it logs in as a user of another name"
            yield Problem("client", text, f"run etcd-resize user add {name} with its --prefix")
    if has_kubernetes and not any(issued.kubernetes for issued in clients.newest):
        candidates = chain(["k8s"], (f"k8s-{number}" for number in count(2)))
        # client add refuses the name of a client, and that of a user without the role root.
        unused = next(
            name for name in candidates if not clients.of(name) and ROOT in roles.get(name, (ROOT,))
        )
        yield Problem(
            "client",
            "Kubernetes would be locked out, because it has no password, and no certificate names its user",
            f"give it the files of etcd-resize client add {unused} --kubernetes",
        )


def day(moment: float) -> str:
    """The date in UTC."""
    return f"{datetime.fromtimestamp(moment, UTC):%Y-%m-%d}"
