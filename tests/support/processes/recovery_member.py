"""Run members on process machines without a stack, and send them recovery commands as the function would."""

from __future__ import annotations

import hashlib
import os
import signal
import ssl
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from etcd_resize.errors import Retryable
from etcd_resize.etcd.client import create_client
from etcd_resize.instance.agent import AgentClient, build_join_command, build_stop_command
from etcd_resize.instance.userdata import render
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import READY, InstanceStatus
from etcd_resize.model.specs import INSTANCE_CONFIG_DIR, MemberSpec
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.machines import machines
from playground.machines.machines import BootConditions, LaunchSpec
from playground.machines.process_machine import ProcessMachine
from tests.support.machines.containers import is_member_healthy

TIMEOUT_SECONDS = 60.0


class RecoveryMember:
    """A process machine with one member. ``data`` is the member's data directory."""

    def __init__(self, etcd: Path, folder: Path, name: str, address: str, uploads: str = "") -> None:
        self.identity = Identity("etcd", name, address)
        self.single_member_cluster = f"{name}={self.identity.peer_url}"
        """The initial cluster in which this is the only member."""
        document = render("cloud-init", MemberSpec(self.identity, "token", upload_url_prefix=uploads), b"")
        self.machine = ProcessMachine(
            folder / name,
            LaunchSpec(f"i-{name}", address, "ami-1", document, name),
            find_etcd=lambda _: etcd,
            ca_certificate=folder / "server.pem",
        )
        self.root = self.machine.folder / "root"
        self.data = self.root / "var/lib/etcd/default"
        self.previous_data = self.data.with_name("default.left")
        assert self.machine.boot(BootConditions())
        self.wait_for_status(lambda status: status.state == READY, "it is ready")

    def read_status(self) -> InstanceStatus:
        return AgentClient().get_statuses([self.identity])[self.identity]

    def wait_for_status(
        self, condition: Callable[[InstanceStatus], bool], description: str
    ) -> InstanceStatus:
        """Wait until the instance's status satisfies ``condition``, and return that status."""
        statuses = list[InstanceStatus]()

        def is_reached() -> bool:
            statuses.append(self.read_status())
            return condition(statuses[-1])

        wait_until(is_reached, description, TIMEOUT_SECONDS, interval=SLOW_POLL_INTERVAL_SECONDS)
        return statuses[-1]

    def send_command(self, text: str) -> None:
        """Send a command until the instance accepts it, as the function does."""

        def try_send() -> bool:
            with suppress(Retryable):
                AgentClient().send_command(self.identity, text)
                return True
            return False

        wait_until(try_send, "the instance accepts the command", TIMEOUT_SECONDS)

    def stop_etcd(self) -> int:
        """Tell the instance to stop etcd, wait until it has, and return the revision of its data."""
        self.send_command(build_stop_command())
        return self.wait_for_status(lambda status: status.stopped, "etcd is stopped").revision

    def start_recovery(self, restore: str, token: str = "token-1") -> None:
        """Tell the instance to restore the given data and start a new cluster as its only member."""
        self.send_command(build_join_command(self.single_member_cluster, "new", restore=restore, token=token))

    def wait_until_healthy(self) -> None:
        """Wait until the member's etcd is healthy."""
        wait_until(lambda: is_member_healthy(self.identity.address), "it serves", TIMEOUT_SECONDS)

    def wait_for_restore_error(self) -> str:
        """Wait until the instance reports why it cannot restore the data, and return that message."""
        return self.wait_for_status(
            lambda status: status.last_message.startswith("cannot restore"), "it has failed"
        ).last_message

    def put(self, key: str, value: str = "value") -> int:
        """Write a key, and return its revision."""
        with create_client(self.identity.client_url, None, timeout=5) as etcd:
            return int(etcd.put(key, value).header.revision)

    def get(self, key: str) -> str:
        with create_client(self.identity.client_url, None, timeout=5) as etcd:
            value, _ = etcd.get(key)
            return (value or b"").decode()

    def power_cycle(self) -> None:
        """Kill the programs that execute a command, as a power failure would, and start the machine again."""
        folder = str(self.root / INSTANCE_CONFIG_DIR.lstrip("/"))

        def kill_and_check_none_left() -> bool:
            running = 0
            for process in Path("/proc").glob("[0-9]*"):
                with suppress(OSError):
                    if str((process / "cwd").readlink()) == folder:
                        os.kill(int(process.name), signal.SIGKILL)
                        running += 1
            return not running

        wait_until(kill_and_check_none_left, "no program runs", TIMEOUT_SECONDS)
        machines.restart(self.machine._get_machine_state())


class BucketHandler(SimpleHTTPRequestHandler):
    """Serves and stores the files of a folder, as S3 does with presigned URLs."""

    protocol_version = "HTTP/1.1"

    def do_PUT(self) -> None:
        """Store the body in a file. Like S3, reject a body without a Content-Length."""
        if "Transfer-Encoding" in self.headers:
            self.send_error(501)
            return
        Path(self.translate_path(self.path)).write_bytes(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()


@contextmanager
def serve_folder(
    folder: Path, address: str, handler: type[BucketHandler] = BucketHandler
) -> Iterator[Callable[[str], str]]:
    """Serve the files of a folder over HTTPS while the block runs.

    Yield a function that returns a file's URL and SHA-256 checksum in the format of a restore command.
    """
    certificate = folder / "server.pem"
    subject = ["-subj", "/CN=server", "-addext", f"subjectAltName=IP:{address}"]
    files = ["-keyout", folder / "server.key", "-out", certificate]
    command = ["openssl", "req", "-x509", "-nodes", "-newkey", "rsa:2048", *subject, *files]
    subprocess.run(command, capture_output=True, check=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, folder / "server.key")
    with ThreadingHTTPServer((address, 0), partial(handler, directory=folder)) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05})
        thread.start()

        def format_source(name: str) -> str:
            digest = hashlib.sha256((folder / name).read_bytes()).hexdigest()
            return f"https://{address}:{server.server_port}/{name}?X-Amz-Signature=a*b {digest}"

        try:
            yield format_source
        finally:
            server.shutdown()
            thread.join()
