"""The playground's live page. It shows the cluster of one stack in a browser on this machine, and takes commands there.

Its commands do what a user can also do in the terminal: run `sam deploy`, and break and repair machines.

Any other page in the browser can send requests to loopback addresses. So the URL of this page has a secret in it. The
server also refuses requests that name another host or come from another page.
"""

from __future__ import annotations

import contextlib
import json
import secrets
import sys
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, Self

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.model.membership import ClusterView, Credentials, Member, hex_id
from playground.client.account import HOST, PlaygroundError, parameters_of
from playground.client.local import Playground
from playground.demo.report import reason_of
from playground.demo.steps import LARGEST
from playground.demo.timeline import address_of
from playground.demo.view import event_line, health
from playground.load import client_bundle
from playground.load.observer import Observer, in_order, role, running_urls
from playground.machines import machines
from playground.machines.machines import Machine, MachineError
from playground.machines.network import NetworkError

PAGE = Path(__file__).with_name("live.html")
LINES = 200
"""How many of the newest events the page shows."""
STACK_SECONDS = 1.0
"""How often the page asks CloudFormation about the stack."""
PERIOD_SECONDS = 0.25
"""How often a browser gets the new state, if it has changed."""
KEEPALIVE_SECONDS = 10.0
"""If nothing changes for so long, the browser gets a comment. This shows whether the browser is still connected."""
ACTIONS = {
    "kill": "kill",
    "start": "restart",
    "pause": "pause",
    "resume": "resume",
    "cut off": "cut_off",
    "heal": "heal",
}
"""What the user can do to a machine, with the method of the playground."""
LONGEST_COMMAND = 1000
"""How many bytes a command of the page may have."""
HEADERS = {
    "Cache-Control": "no-store",
    "Content-Security-Policy": "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; "
    "connect-src 'self'; img-src data:; frame-ancestors 'none'; base-uri 'none'; form-action 'none'",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "same-origin",  # the URL has the secret in it
    "X-Content-Type-Options": "nosniff",
}


# ---- what the page shows: pure functions ----


def rows(
    view: ClusterView,
    instances: Iterable[Machine],
    disconnected: Iterable[str],
    is_paused: Callable[[Machine], bool],
) -> list[dict[str, Any]]:
    """A row for each machine by name, with its member, and then a row for each member without a machine.

    `disconnected`: the IDs of the instances that are cut off from the network. Values about a missing member or machine
    are empty.
    """
    members = {address_of(member): member for member in in_order(view)}
    table = []
    for machine in machines.by_name(instances):
        state = "paused" if machine.pid is not None and is_paused(machine) else machine.state
        cut_off = machine.instance in disconnected
        table.append(
            {
                "instance": machine.instance,
                "address": machine.address,
                "state": f"{state}, cut off" if cut_off else state,
                **member_cells(members.pop(machine.address, None), view, machine.name or machine.instance),
                "actions": actions(machine, state, cut_off=cut_off),
            }
        )
    for address, member in members.items():
        missing = {"instance": "", "address": address, "state": "no machine", "actions": []}
        table.append({**missing, **member_cells(member, view)})
    return table


def member_cells(member: Member | None, view: ClusterView, name: str = "") -> dict[str, Any]:
    """What a row shows of a member."""
    if member is None:
        return {"name": name, "id": "", "role": "", "health": "", "serving": False, "version": "", "bytes": 0}
    return {
        "name": member.name or name or "(no name yet)",
        "id": hex_id(member.id),
        "role": "leader" if member == view.leader else role(member),
        "health": health(member),
        "serving": member.health.serving,
        "version": member.health.version,
        "bytes": member.health.db_size,
    }


def actions(machine: Machine, state: str, *, cut_off: bool) -> list[str]:
    """What the user can do to a machine now. Only a container can be cut off from the network."""
    if machine.pid is None:
        return ["start"] if state in {"stopped", "exited"} else []
    network = ["heal" if cut_off else "cut off"] if machine.kind == "container" else []
    return ["kill", "resume" if state == "paused" else "pause", *network]


def line(record: Mapping[str, Any], started: float) -> str | None:
    """A line for a record of the journal, or None if the record is not shown. Times are seconds since `started`."""
    if record.get("kind") == "stack":
        reason = f": {record['reason']}" if record.get("reason") else ""
        return f"{record['at'] - started:6.1f} s  stack {record.get('stack')} {record.get('status')}{reason}"
    return event_line(record, started)


def cluster_key(stack: Mapping[str, Any]) -> tuple[str | None, ...]:
    """What identifies a stack's cluster. In the status REVIEW_IN_PROGRESS, a stack has an ID, but no parameters yet."""
    parameters = parameters_of(stack)
    return stack.get("StackId"), parameters.get("Tls"), parameters.get("ClusterName")


# ---- the page and its threads ----


class Live:
    """The live page of one stack. Use it as a context manager. `address` is the URL of the page."""

    def __init__(self, playground: Playground, stack: str, *, port: int = 0) -> None:
        """If `port` is 0, take any free port."""
        self.ending = threading.Event()
        """Set when everything ends. Then browsers get no more updates."""
        self.token = secrets.token_urlsafe(16)
        self._playground, self._stack, self._started = playground, stack, time.time()
        self._deploying = threading.Lock()
        self._description: dict[str, Any] = {}
        self._observer = Observer(tuple)
        self._machine_records: list[dict[str, Any]] = []
        self._lines: list[str] = []
        self._disconnected: set[str] = set()
        self._deployment: dict[str, Any] = {}
        try:
            self._server = Server((HOST, port), self)
        except OSError as error:
            raise PlaygroundError(f"The page cannot listen on port {port} of {HOST}: {error}") from error
        self.address = f"http://{HOST}:{self._server.server_port}/{self.token}/"
        self._threads = [
            self._thread(work) for work in (self._serve, self._follow_journal, self._watch_stack)
        ]

    def _thread(self, work: Callable[[], None]) -> threading.Thread:
        return threading.Thread(target=work, name="live page", daemon=True)

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        """End the running deployment, every connection, and every thread."""
        self.ending.set()
        self._server.shutdown()
        self._server.server_close()
        for thread in self._threads:
            while thread.is_alive():
                self._playground.end_commands()
                thread.join(0.1)
        self._observer.stop()

    def state(self) -> dict[str, Any]:
        """What the page shows now."""
        view = self._observer.latest
        return {
            "stack": self._stack,
            "status": self._description.get("StackStatus", ""),
            "size": parameters_of(self._description).get("ClusterSize", ""),
            "kind": self._playground.kind,
            "quorum": view.has_quorum,
            "machines": rows(view, self._playground.machines(), self._disconnected, machines.is_paused),
            "deployment": self._deployment,
            "events": self._lines[-LINES:],
        }

    def execute(self, command: Mapping[str, Any]) -> None:
        """Carry out a command of the page. Raises PlaygroundError, MachineError or NetworkError."""
        if command.get("do") == "deploy":
            self._deploy(command.get("size"))
            return
        action, instance = str(command.get("do")), str(command.get("machine"))
        machine = next(
            (machine for machine in self._playground.machines() if machine.instance == instance), None
        )
        if machine is None:
            raise PlaygroundError(f"There is no machine {instance}.")
        if action not in ACTIONS:
            raise PlaygroundError(
                f"{action} is not an action for a machine. These are: {', '.join(ACTIONS)}."
            )
        getattr(self._playground, ACTIONS[action])(machine)
        if action == "cut off":
            self._disconnected.add(instance)
        elif action == "heal":
            self._disconnected.discard(instance)
        self._log(f"page: {action} {machine.name or instance}")

    def _deploy(self, size: object) -> None:
        """Start `sam deploy` in a thread."""
        if type(size) is not int or not 1 <= size <= LARGEST:
            raise PlaygroundError(f"ClusterSize is a whole number from 1 to {LARGEST}.")
        if self.ending.is_set():
            raise PlaygroundError("The playground is ending.")
        if not self._deploying.acquire(blocking=False):
            raise PlaygroundError("A deployment is running already. Wait until it has ended.")
        self._log(f"page: sam deploy, ClusterSize={size}")
        self._deployment = {"size": size, "runs": True}
        thread = self._thread(lambda: self._run_deployment(size))
        self._threads.append(thread)
        thread.start()

    def _run_deployment(self, size: int) -> None:
        try:
            deployment = self._playground.deploy(self._stack, {"ClusterSize": str(size)})
            result = {"ok": deployment.ok, "seconds": deployment.seconds, "reason": reason_of(deployment)}
        except Exception as error:  # noqa: BLE001 - whatever it is, the page has to show the end
            result = {"ok": False, "seconds": 0.0, "reason": str(error)}
        self._deployment = {"size": size, "runs": False, **result}
        self._log(f"page: sam deploy, ClusterSize={size}: {'done' if result['ok'] else result['reason']}")
        self._deploying.release()

    def _log(self, text: str) -> None:
        self._lines.append(f"{time.time() - self._started:6.1f} s  {text}")

    def _serve(self) -> None:
        self._server.serve_forever(poll_interval=0.1)

    def _follow_journal(self) -> None:
        for record in self._playground.journal.follow(over=self.ending.is_set):
            if record["kind"] == "machine":
                self._machine_records.append(record)
            if text := line(record, self._started):
                self._lines.append(text)

    def _watch_stack(self) -> None:
        """Watch the stack. If a new stack has the same name, observe the new stack's cluster."""
        while not self.ending.is_set():
            with contextlib.suppress(BotoCoreError, ClientError):
                description = self._playground.describe(self._stack) or {}
                if cluster_key(description) != cluster_key(self._description):
                    self._observer.stop()
                    self._observer = (
                        self._observe(parameters_of(description)) if description else Observer(tuple)
                    )
                self._description = description
            self.ending.wait(STACK_SECONDS)

    def _observe(self, parameters: Mapping[str, str]) -> Observer:
        tls = parameters.get("Tls") == "on"
        cluster = parameters.get("ClusterName", self._stack)

        def bundle() -> Credentials | None:
            """Read again for each connection: the stack may have another certificate authority since the last one."""
            return client_bundle.of_stack(self._playground, self._stack, cluster)() if tls else None

        observer = Observer(lambda: running_urls(self._machine_records, tls=tls), bundle)
        observer.start()
        return observer


# ---- the web server ----


class Server(ThreadingHTTPServer):
    """Serves the page to everybody who knows its URL."""

    block_on_close = False  # do not wait for browsers that are still connected

    def __init__(self, address: tuple[str, int], live: Live) -> None:
        super().__init__(address, _Handler)
        self.live = live

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignore the error if a browser has closed the connection."""
        if not isinstance(sys.exc_info()[1], ConnectionError | TimeoutError):
            super().handle_error(request, client_address)


class _Handler(BaseHTTPRequestHandler):
    server: Server
    timeout = 60

    def do_GET(self) -> None:
        self._answer({"": self._send_page, "events": self._send_events})

    def do_POST(self) -> None:
        self._answer({"orders": self._execute})

    def log_message(self, *_: Any) -> None:
        """Log nothing, because the user works in this terminal."""

    def _answer(self, handlers: Mapping[str, Callable[[], None]]) -> None:
        """Answer a request with the secret and this address. Other DNS names can lead here, too."""
        token, _, path = self.path.removeprefix("/").partition("/")
        host = f"{HOST}:{self.server.server_port}"
        if (
            not secrets.compare_digest(token.encode(), self.server.live.token.encode())
            or self.headers.get("Host") != host
            or self.headers.get("Origin") not in {None, f"http://{host}"}
        ):
            self._send(HTTPStatus.FORBIDDEN, b"This is not the address that `up` printed.\n")
        elif path in handlers:
            handlers[path]()
        else:
            self._send(HTTPStatus.NOT_FOUND, b"There is nothing here.\n")

    def _send_page(self) -> None:
        self._send(HTTPStatus.OK, PAGE.read_bytes(), "text/html; charset=utf-8")

    def _send_events(self) -> None:
        """Send the state, and again whenever it has changed, until the browser leaves or everything ends."""
        self._begin(HTTPStatus.OK, "text/event-stream")
        live, last, sent = self.server.live, "", time.monotonic()
        while not live.ending.is_set():
            if (state := json.dumps(live.state())) != last:
                self.wfile.write(f"data: {state}\n\n".encode())
                last, sent = state, time.monotonic()
            elif time.monotonic() - sent > KEEPALIVE_SECONDS:
                self.wfile.write(b":\n\n")
                sent = time.monotonic()
            live.ending.wait(PERIOD_SECONDS)

    def _execute(self) -> None:
        length, command = self.headers.get("Content-Length", ""), None
        if length.isdecimal() and int(length) <= LONGEST_COMMAND:
            with contextlib.suppress(ValueError):
                command = json.loads(self.rfile.read(int(length)))
        try:
            if not isinstance(command, dict):
                raise PlaygroundError("A command is a short JSON object.")  # noqa: TRY301 - all errors are answered below
            self.server.live.execute(command)
        except (PlaygroundError, MachineError, NetworkError) as error:
            self._send(HTTPStatus.CONFLICT, str(error).encode())
        else:
            self._send(HTTPStatus.OK, b"")

    def _send(self, status: HTTPStatus, body: bytes, kind: str = "text/plain; charset=utf-8") -> None:
        self._begin(status, kind, **{"Content-Length": str(len(body))})
        self.wfile.write(body)

    def _begin(self, status: HTTPStatus, kind: str, **more: str) -> None:
        self.send_response(status)
        for name, value in ({"Content-Type": kind} | HEADERS | more).items():
            self.send_header(name, value)
        self.end_headers()
