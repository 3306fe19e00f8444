"""Members on process machines without a stack, for the orders with which a cluster begins anew. Plays the function."""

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
from etcd_resize.etcd.client import client
from etcd_resize.instance.agent import Agent, to_join, to_rest
from etcd_resize.instance.userdata import render
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import FOLDER, READY, InstanceStatus, MemberSpec
from playground.host.waiting import wait_until
from playground.machines import machines
from playground.machines.machines import Conditions, Launch
from playground.machines.process_machine import ProcessMachine
from tests.support.containers import healthy

PATIENCE = 60.0


class Member:
    """A machine with one member. ``data`` is the folder with its data."""

    def __init__(self, etcd: Path, folder: Path, name: str, address: str, uploads: str = "") -> None:
        self.identity = Identity("etcd", name, address)
        self.alone = f"{name}={self.identity.peer_url}"
        """The initial cluster if it is the only member."""
        document = render("cloud-init", MemberSpec(self.identity, "token", uploads=uploads), b"")
        self.machine = ProcessMachine(
            folder / name,
            Launch(f"i-{name}", address, "ami-1", document, name),
            etcd=lambda _: etcd,
            trusted=folder / "server.pem",
        )
        self.root = self.machine.folder / "root"
        self.data = self.root / "var/lib/etcd/default"
        self.left = self.data.with_name("default.left")
        assert self.machine.boot(Conditions())
        self.until(lambda status: status.state == READY, "it is ready")

    def status(self) -> InstanceStatus:
        return Agent().ask([self.identity])[self.identity]

    def until(self, holds: Callable[[InstanceStatus], bool], what: str) -> InstanceStatus:
        """Wait until ``holds`` accepts the status, and return it."""
        statuses = list[InstanceStatus]()

        def reached() -> bool:
            statuses.append(self.status())
            return holds(statuses[-1])

        wait_until(reached, what, PATIENCE)
        return statuses[-1]

    def order(self, text: str) -> None:
        """Send an order until the instance takes it, as the function does."""

        def taken() -> bool:
            with suppress(Retryable):
                Agent().order(self.identity, text)
                return True
            return False

        wait_until(taken, "it takes the order", PATIENCE)

    def rest(self) -> int:
        """Let it rest. Returns the revision of its data."""
        self.order(to_rest())
        return self.until(lambda status: status.resting, "it rests").revision

    def begin(self, restore: str, token: str = "token-1") -> None:
        """Give it the order to begin anew as the only member."""
        self.order(to_join(self.alone, "new", restore=restore, token=token))

    def serves(self) -> None:
        """Wait until its etcd is healthy."""
        wait_until(lambda: healthy(self.identity.address), "it serves", PATIENCE)

    def fails(self) -> str:
        """Wait until it says why it cannot restore the data, and return that."""
        return self.until(lambda status: status.words.startswith("cannot restore"), "it has failed").words

    def put(self, key: str, value: str = "value") -> int:
        """Write a key, and return its revision."""
        with client(self.identity.client_url, None, timeout=5) as etcd:
            return int(etcd.put(key, value).header.revision)

    def get(self, key: str) -> str:
        with client(self.identity.client_url, None, timeout=5) as etcd:
            value, _ = etcd.get(key)
            return (value or b"").decode()

    def cut(self) -> None:
        """Kill the programs that carry out an order, as a power cut does, and start the machine again."""
        folder = str(self.root / FOLDER.lstrip("/"))

        def ended() -> bool:
            running = 0
            for process in Path("/proc").glob("[0-9]*"):
                with suppress(OSError):
                    if str((process / "cwd").readlink()) == folder:
                        os.kill(int(process.name), signal.SIGKILL)
                        running += 1
            return not running

        wait_until(ended, "no program runs", PATIENCE)
        machines.restart(self.machine._machine())


class _Bucket(SimpleHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_PUT(self) -> None:
        """As S3, this takes no body without a length."""
        if "Transfer-Encoding" in self.headers:
            self.send_error(501)
            return
        Path(self.translate_path(self.path)).write_bytes(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()


@contextmanager
def served(folder: Path, address: str) -> Iterator[Callable[[str], str]]:
    """Serve the files of a folder by https. Yields a function that gives the source for an order, with the sha256."""
    certificate = folder / "server.pem"
    subject = ["-subj", "/CN=server", "-addext", f"subjectAltName=IP:{address}"]
    files = ["-keyout", folder / "server.key", "-out", certificate]
    command = ["openssl", "req", "-x509", "-nodes", "-newkey", "rsa:2048", *subject, *files]
    subprocess.run(command, capture_output=True, check=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, folder / "server.key")
    with ThreadingHTTPServer((address, 0), partial(_Bucket, directory=folder)) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever)
        thread.start()

        def source(name: str) -> str:
            digest = hashlib.sha256((folder / name).read_bytes()).hexdigest()
            return f"https://{address}:{server.server_port}/{name}?X-Amz-Signature=a*b {digest}"

        try:
            yield source
        finally:
            server.shutdown()
            thread.join()
