"""Talk to the agent of an instance, which is ``talk.sh`` on port 2378, and test what a subnet can reach.

Each status request and each command uses its own connection. The instance sends its status, its public key and its
certificate. The function sends the cluster to join, and with TLS a certificate for that key and the revocation
list. A running member gets only the last two. The agent accepts only values, and never runs shell code that it
receives.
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
from etcd_resize.instance.instance_files import AGENT_PORT
from etcd_resize.instance.on_instance import fetch
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import (
    FAILED,
    INSTALLING,
    READY,
    RUNNING_SCRIPTS_MESSAGE,
    UNREACHABLE,
    InstanceStatus,
    UploadResult,
)

REACHABILITY_TIMEOUT_SECONDS = 3.0
"""How long the test connection to a download URL may take."""
FAKE_INTERNET_VARIABLE = "INTERNET_ON_LOOPBACK"
"""In the playground, this environment variable holds the ``host:port`` of a local server that replaces the internet."""
_PRESIGNED_URL_MARKER = "X-Amz-Signature="
"""The text that every presigned S3 URL contains."""


def download_verified(url: str, checksums: Iterable[str]) -> bytes:
    """Download a URL, and return the content if its SHA-256 is one of ``checksums``.

    Raises OSError if the download fails, and ValueError if the checksum is wrong.
    """
    # A presigned URL already leads to the playground, and its signature covers the host.
    if (fake_internet := os.environ.get(FAKE_INTERNET_VARIABLE)) and _PRESIGNED_URL_MARKER not in url:
        url = urlsplit(url)._replace(scheme="https", netloc=fake_internet).geturl()
    return fetch(url, *checksums)


def check_urls_reachable(urls: Iterable[str]) -> None:
    """Raise Refused if any of these download URLs is unreachable from the subnets of this Lambda function.

    New instances use the same subnets. The error says what the subnets need.
    """
    for url in urls:
        host = urlsplit(url).hostname
        try:
            _read_first_byte(url) if _PRESIGNED_URL_MARKER in url else _test_tcp_connection(url)
        except OSError as error:
            subnets = f"from the subnets {os.environ['SUBNETS']}"
            if _PRESIGNED_URL_MARKER in url:
                remedy = "set RouteTableIds as etcd-resize vpc prints them, or correct the policy of their S3 endpoint"
                raise Refused(f"new instances cannot read the bucket {subnets} ({error})", remedy) from error
            remedy = (
                "set SubnetIds to private subnets with a NAT gateway, or PublicAddresses=on in public ones"
            )
            raise Refused(f"new instances cannot reach {host} {subnets}", remedy) from error


def _read_first_byte(url: str) -> None:
    request = urllib.request.Request(url, headers={"Range": "bytes=0-0"})  # noqa: S310 - This is a presigned S3 URL.
    with urllib.request.urlopen(request, timeout=REACHABILITY_TIMEOUT_SECONDS) as response:  # noqa: S310 - This is a presigned S3 URL.
        response.read()


def _test_tcp_connection(url: str) -> None:
    parts = urlsplit(url)
    address = (parts.hostname or "", parts.port or {"http": 80}.get(parts.scheme, 443))
    if fake_internet := os.environ.get(FAKE_INTERNET_VARIABLE):
        address = (fake_internet.partition(":")[0], int(fake_internet.partition(":")[2]))
    socket.create_connection(address, REACHABILITY_TIMEOUT_SECONDS).close()


def can_resolve(name: str) -> bool:
    """Return whether a DNS name resolves from the network in which this process runs.

    A private name does not resolve in a VPC without DNS support, or in another VPC.
    """
    try:
        return bool(socket.getaddrinfo(f"{name}.", None, type=socket.SOCK_STREAM))
    except OSError:
        return False


CONNECTION_TIMEOUT_SECONDS = 5.0
"""The timeout of a connection to the agent. The instance starts a small program for each connection."""
MAX_RESPONSE_BYTES = 16_384
"""The maximum number of bytes that are read from a response."""
START_COMMAND = "START"
STOP_COMMAND = "REST"
RESUME_COMMAND = "WAKE"
UPLOAD_COMMAND = "SEND"
DRAIN_COMMAND = "DRAIN"
OWN_DATA_SOURCE = "data -"
"""The restore source in ``build_join_command`` that stands for the instance's own data."""
REVISION_BUMP = 1_000_000_000
"""How far a restore advances the revision, so that no client has seen any of the new revisions."""
_PEM_PATTERN = r"(?:-----BEGIN {0}-----\n[A-Za-z0-9+/=\n]+-----END {0}-----\n)+"


class AgentClient:
    """The client for ``talk.sh``, the agent on each instance."""

    def get_statuses(self, identities: Iterable[Identity]) -> Mapping[Identity, InstanceStatus]:
        """Return the status of each instance. An instance that does not respond has the state ``UNREACHABLE``.

        All instances are queried concurrently.
        """
        targets = tuple(identities)
        if not targets:
            return {}
        with ThreadPoolExecutor(max_workers=len(targets), thread_name_prefix="instance") as pool:
            return dict(zip(targets, pool.map(_fetch_instance_status, targets), strict=True))

    def send_command(self, identity: Identity, text: str) -> None:
        """Send a command to the agent on an instance, such as the join command or new certificates.

        Raises Retryable if the instance does not respond or rejects the command. The error contains the instance's
        response.
        """
        name = identity.name
        try:
            response = _send_and_receive(identity.address, text)
        except OSError as error:
            raise Retryable(f"cannot configure {name}: {error.strerror or 'no answer in time'}") from error
        last_line = response.rstrip().rpartition("\n")[2]
        if last_line != "taken":
            raise Retryable(
                f"cannot configure {name}: {last_line or 'its agent did not respond'}", "replace this member"
            )


def build_join_command(
    initial_cluster: str, state: str, pem: str = "", restore: str = "", token: str = ""
) -> str:
    """Build the command that tells an instance which cluster to join or to start.

    ``pem`` holds the member's certificate and the revocation list. ``restore`` names the data from which a new
    cluster starts: either a snapshot's URL and its SHA-256, or ``OWN_DATA_SOURCE``, followed by the revision bump.
    ``token`` overrides the cluster token in the instance's UserData.
    """
    lines = [f"ETCD_INITIAL_CLUSTER={initial_cluster}", f"ETCD_INITIAL_CLUSTER_STATE={state}"]
    if token:
        lines.append(f"ETCD_INITIAL_CLUSTER_TOKEN={token}")
    if restore:
        lines.append(f"RESTORE={restore}")
    return "\n".join([*lines, pem])


def build_stop_command(pem: str = "") -> str:
    """Build the command that tells an instance to stop etcd, and to keep it stopped until a later command.

    ``pem`` holds the member's certificate and the revocation list.
    """
    return f"{STOP_COMMAND}\n{pem}"


def build_resume_command(pem: str = "") -> str:
    """Build the command that restarts a stopped etcd as the same member with the same data.

    ``pem`` holds the member's certificate and the revocation list.
    """
    return f"{RESUME_COMMAND}\n{pem}"


def build_graceful_shutdown_command(certificate: str = "") -> str:
    """Build the command that shuts etcd down gracefully, so that its clients move to other members.

    With TLS, ``certificate`` is the functions' certificate. The instance restarts etcd unless the member has been
    removed by then, so this command never has to be undone.
    """
    return f"{DRAIN_COMMAND}\n{certificate}"


def build_database_upload_command(name: str, part_bytes: int, urls: Iterable[str], pem: str = "") -> str:
    """Build the command that tells an instance to upload its etcd database, in one part for each URL.

    The instance's status then reports the result under ``name``. Without URLs, the instance only reads the
    revision. ``pem`` holds the member's certificate and the revocation list.
    """
    return f"{UPLOAD_COMMAND}={' '.join([name, str(part_bytes), *urls])}\n{pem}"


def build_start_command(pem: str = "") -> str:
    """Build the command that starts etcd immediately, with the data that the instance has.

    ``pem`` holds the member's certificate and the revocation list.
    """
    return f"{START_COMMAND}\n{pem}"


def _fetch_instance_status(identity: Identity) -> InstanceStatus:
    """Ask an instance's agent for its status, and return the status "unreachable" if the connection fails."""
    try:
        return parse_status(_send_and_receive(identity.address, ""))
    except OSError:
        return InstanceStatus()


def parse_status(text: str) -> InstanceStatus:
    """Parse the agent's response into the status of the instance."""
    state, _, details = text.partition("\n")
    last_message = next(
        (line.removeprefix("etcd: ") for line in details.splitlines() if line.startswith("etcd: ")), ""
    )
    if state.startswith("ready "):
        # The count can be negative, because instances of release 0.4 subtract from a counter that `systemctl
        # restart` has reset to 0.
        joined = re.search(r"^joined (-?\d+)$", details, re.MULTILINE)
        exit_count = max(0, int(joined[1])) if joined else 0
        stopped_match = re.search(r"^resting (\d+)$", details, re.MULTILINE)
        upload_match = re.search(r"^sent: (?:(\w+) (\d+) (\d+) ?(.*))?$", details, re.MULTILINE)
        version = state.removeprefix("ready ")
        return InstanceStatus(
            READY,
            version,
            last_message,
            public_key=_extract_pem_blocks("PUBLIC KEY", text),
            certificate=_extract_pem_blocks("CERTIFICATE", text),
            authorities=_extract_pem_blocks("AUTHORITY", text).replace("AUTHORITY", "CERTIFICATE"),
            joined=joined is not None,
            exit_count=exit_count,
            data_lost="gone" in details.splitlines(),
            stopped=stopped_match is not None,
            revision=int(stopped_match[1]) if stopped_match else 0,
            upload=upload_match
            and UploadResult(
                upload_match[1] or "",
                int(upload_match[2] or 0),
                int(upload_match[3] or 0),
                upload_match[4] or "",
            ),
            supports_drain="drains" in details.splitlines(),
        )
    if state.startswith("failed: "):
        return InstanceStatus(FAILED, last_message=state.removeprefix("failed: "))
    return InstanceStatus(
        INSTALLING if state else UNREACHABLE,
        last_message=RUNNING_SCRIPTS_MESSAGE if state == RUNNING_SCRIPTS_MESSAGE else "",
    )


def _extract_pem_blocks(kind: str, text: str) -> str:
    """Return the PEM blocks of this kind in the text, or an empty string if there are none."""
    match = re.search(_PEM_PATTERN.format(kind), text)
    return match[0] if match else ""


def _send_and_receive(address: str, text: str) -> str:
    """Send ``text`` to the agent, and return its response. Raises OSError.

    After a long-running command, the agent keeps the connection open until the command has finished. This function
    returns as soon as the agent has accepted such a command.
    """
    # The pattern for the stop command, REST, also matches the line RESTORE= of a join command.
    is_long_running = re.search(
        f"^(?:{START_COMMAND}|{STOP_COMMAND}|{RESUME_COMMAND}|{UPLOAD_COMMAND}|{DRAIN_COMMAND})",
        text,
        re.MULTILINE,
    )
    with socket.create_connection((address, AGENT_PORT), CONNECTION_TIMEOUT_SECONDS) as connection:
        connection.sendall(text.encode())
        connection.shutdown(socket.SHUT_WR)
        received = b""
        while len(received) < MAX_RESPONSE_BYTES and (block := connection.recv(4096)):
            received += block
            if is_long_running and received.endswith(b"taken\n"):
                break
    return received.decode(errors="replace")
