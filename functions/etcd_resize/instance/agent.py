"""The agent of an instance, ``talk.sh`` at port 2378: its status, and the order to join. Also what a subnet can reach.

Each question and each order has its own connection. The instance sends its status, its public key and its certificate.
The function sends which cluster to join, and with TLS a certificate for that key and the revocation list. A member gets
only these two. The instance never runs a command that it is sent.
"""

from __future__ import annotations

import os
import re
import socket
import urllib.request
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

from etcd_resize.errors import Refused, Retryable
from etcd_resize.instance.instance_files import PORT
from etcd_resize.instance.on_instance import fetch
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import FAILED, INSTALLING, READY, SCRIPTS, SILENT, InstanceStatus, Upload

REACH_SECONDS = 3.0
"""How long a connection may take."""
LOCAL = "INTERNET_ON_LOOPBACK"
"""In the playground, this variable names a program on the same machine, ``host:port``, in place of the internet."""
_SIGNED = "X-Amz-Signature="
"""A presigned URL of S3 has this in it."""


def download(url: str, sums: Iterable[str]) -> bytes:
    """The content of a URL of the internet, if it has one of these sha256. Raises OSError or ValueError."""
    # A presigned URL already leads to the playground, and its signature covers the host.
    if (local := os.environ.get(LOCAL)) and _SIGNED not in url:
        url = urlsplit(url)._replace(scheme="https", netloc=local).geturl()
    return fetch(url, *sums)


def reach(urls: Iterable[str]) -> None:
    """Raise Refused, with what the subnets need, if new instances cannot download from these URLs."""
    for url in urls:
        host = urlsplit(url).hostname
        try:
            _read_a_byte(url) if _SIGNED in url else _connect(url)
        except OSError as problem:
            subnets = f"from the subnets {os.environ['SUBNETS']}"
            if _SIGNED in url:
                remedy = "set RouteTableIds as etcd-resize vpc prints them, or correct the policy of their S3 endpoint"
                raise Refused(
                    f"new instances cannot read the bucket {subnets} ({problem})", remedy
                ) from problem
            remedy = (
                "set SubnetIds to private subnets with a NAT gateway, or PublicAddresses=on in public ones"
            )
            raise Refused(f"new instances cannot reach {host} {subnets}", remedy) from problem


def _read_a_byte(url: str) -> None:
    request = urllib.request.Request(url, headers={"Range": "bytes=0-0"})  # noqa: S310 - one that S3 has signed
    with urllib.request.urlopen(request, timeout=REACH_SECONDS) as answer:  # noqa: S310 - the same
        answer.read()


def _connect(url: str) -> None:
    parts = urlsplit(url)
    there = (parts.hostname or "", parts.port or {"http": 80}.get(parts.scheme, 443))
    if local := os.environ.get(LOCAL):
        there = (local.partition(":")[0], int(local.partition(":")[2]))
    socket.create_connection(there, REACH_SECONDS).close()


def resolves(name: str) -> bool:
    """Whether a DNS name has an address here. A private name has none in a VPC without DNS, or in another VPC."""
    try:
        return bool(socket.getaddrinfo(f"{name}.", None, type=socket.SOCK_STREAM))
    except OSError:
        return False


CONNECTION_SECONDS = 5.0
"""How long one connection may take. The instance starts a small program for each."""
LIMIT = 16_384
"""Bytes of an answer that are read."""
START, REST, WAKE, SEND, DRAIN = "START", "REST", "WAKE", "SEND", "DRAIN"
OWN_DATA = "data -"
"""In ``to_join``, the source of a restore that is the instance's own data."""
BUMP = 1_000_000_000
"""How far a restore moves the revisions on, so that no client has seen one of the new ones."""
_PEM = r"(?:-----BEGIN {0}-----\n[A-Za-z0-9+/=\n]+-----END {0}-----\n)+"


class Agent:
    """The functions' side of ``talk.sh``."""

    def ask(self, identities: Iterable[Identity]) -> Mapping[Identity, InstanceStatus]:
        """The status of each instance. All are asked at the same time. One that does not answer is silent."""
        addressed = tuple(identities)
        if not addressed:
            return {}
        with ThreadPoolExecutor(max_workers=len(addressed), thread_name_prefix="instance") as pool:
            return dict(zip(addressed, pool.map(_ask, addressed), strict=True))

    def order(self, identity: Identity, text: str) -> None:
        """Send an instance the order with which its etcd starts, or new certificates.

        Raises Retryable with the answer of the instance if it refuses.
        """
        name = identity.name
        try:
            answer = _exchange(identity.address, text)
        except OSError as problem:
            raise Retryable(
                f"cannot configure {name}: {problem.strerror or 'no answer in time'}"
            ) from problem
        last = answer.rstrip().rpartition("\n")[2]
        if last != "taken":
            raise Retryable(f"cannot configure {name}: {last or 'it gave no answer'}", "replace this member")


def to_join(initial_cluster: str, state: str, pem: str = "", restore: str = "", token: str = "") -> str:
    """The order with which an instance starts its etcd. ``pem``: its certificate, and the revocation list.

    ``restore``: the data that a new cluster starts with: a snapshot's URL and its sha256, or ``OWN_DATA``, and behind
    it how far to move the revisions on. ``token``: another cluster token than that of the instance's UserData.
    """
    lines = [f"ETCD_INITIAL_CLUSTER={initial_cluster}", f"ETCD_INITIAL_CLUSTER_STATE={state}"]
    if token:
        lines.append(f"ETCD_INITIAL_CLUSTER_TOKEN={token}")
    if restore:
        lines.append(f"RESTORE={restore}")
    return "\n".join([*lines, pem])


def to_rest(pem: str = "") -> str:
    """The order to stop etcd until another order starts it. ``pem`` as above."""
    return f"{REST}\n{pem}"


def to_wake(pem: str = "") -> str:
    """The order to end the rest, as the same member with the same data. ``pem`` as above."""
    return f"{WAKE}\n{pem}"


def to_drain(certificate: str = "") -> str:
    """The order to shut etcd down gracefully, so that its clients move. ``certificate``: of the functions, with TLS.

    The instance starts etcd again unless the member has been removed by then, so this order needs no undoing.
    """
    return f"{DRAIN}\n{certificate}"


def to_send(name: str, part_bytes: int, urls: Iterable[str], pem: str = "") -> str:
    """The order to upload the member's database as a snapshot, a part to each URL. ``pem`` as above.

    The status then has ``name`` with the result. Without URLs, the instance only reads the revision.
    """
    return f"{SEND}={' '.join([name, str(part_bytes), *urls])}\n{pem}"


def to_start(pem: str = "") -> str:
    """The order to start etcd at once, with the data that the instance has. ``pem`` as above."""
    return f"{START}\n{pem}"


def _ask(identity: Identity) -> InstanceStatus:
    try:
        return read(_exchange(identity.address, ""))
    except OSError:
        return InstanceStatus()


def read(text: str) -> InstanceStatus:
    """The status in the answer of an instance."""
    state, _, rest = text.partition("\n")
    words = next((line.removeprefix("etcd: ") for line in rest.splitlines() if line.startswith("etcd: ")), "")
    if state.startswith("ready "):
        # instances of release 0.4 subtract from a counter that `systemctl restart` has set to 0
        joined = re.search(r"^joined (-?\d+)$", rest, re.MULTILINE)
        ends = max(0, int(joined[1])) if joined else 0
        resting = re.search(r"^resting (\d+)$", rest, re.MULTILINE)
        sent = re.search(r"^sent: (?:(\w+) (\d+) (\d+) ?(.*))?$", rest, re.MULTILINE)
        version = state.removeprefix("ready ")
        return InstanceStatus(
            READY,
            version,
            words,
            key=_part("PUBLIC KEY", text),
            certificate=_part("CERTIFICATE", text),
            authorities=_part("AUTHORITY", text).replace("AUTHORITY", "CERTIFICATE"),
            joined=joined is not None,
            ends=ends,
            gone="gone" in rest.splitlines(),
            resting=resting is not None,
            revision=int(resting[1]) if resting else 0,
            upload=sent and Upload(sent[1] or "", int(sent[2] or 0), int(sent[3] or 0), sent[4] or ""),
            drains="drains" in rest.splitlines(),
        )
    if state.startswith("failed: "):
        return InstanceStatus(FAILED, words=state.removeprefix("failed: "))
    return InstanceStatus(INSTALLING if state else SILENT, words=SCRIPTS if state == SCRIPTS else "")


def _part(kind: str, text: str) -> str:
    """The PEM blocks of that kind in the text; empty if there are none."""
    match = re.search(_PEM.format(kind), text)
    return match[0] if match else ""


def _exchange(address: str, text: str) -> str:
    """Send ``text``, and read the answer to its end. Raises OSError.

    After an order that takes long, an instance keeps the connection open until the end. Nobody waits for that.
    """
    watches = re.search(f"^(?:{START}|{REST}|{WAKE}|{SEND}|{DRAIN})", text, re.MULTILINE)  # also RESTORE=
    with socket.create_connection((address, PORT), CONNECTION_SECONDS) as connection:
        connection.sendall(text.encode())
        connection.shutdown(socket.SHUT_WR)
        received = b""
        while len(received) < LIMIT and (block := connection.recv(4096)):
            received += block
            if watches and received.endswith(b"taken\n"):
                break
    return received.decode(errors="replace")
