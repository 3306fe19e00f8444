"""Serve the playground's live page, which shows one stack's cluster in a local browser and accepts commands.

The commands do only what a user can also do in the terminal: run `sam deploy`, and break and repair machines.

Any other page in the browser can send requests to loopback addresses, so the URL of this page contains a secret
token. The server also rejects requests that name another host or come from another origin.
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

from etcd_resize.model.credentials import Credentials
from etcd_resize.model.membership import ClusterView, Member, format_hex_id
from playground.client.account import SERVER_HOST, PlaygroundError, extract_parameters
from playground.client.local import Playground
from playground.demo.progress import describe_health, format_event
from playground.demo.report import get_failure_reason
from playground.demo.steps import MAX_CLUSTER_SIZE
from playground.demo.timeline import get_member_address
from playground.load import client_bundle
from playground.load.observer import Observer, find_running_client_urls, get_member_role, sort_members_by_name
from playground.machines import machines
from playground.machines.machines import Machine, MachineError
from playground.machines.network import NetworkError

HTML_PATH = Path(__file__).with_name("live.html")
MAX_EVENT_LINES = 200
"""How many of the newest events the page shows."""
STACK_POLL_INTERVAL_SECONDS = 1.0
"""How often the stack's description is fetched from CloudFormation."""
UPDATE_INTERVAL_SECONDS = 0.25
"""How often the state is checked for changes to send to the browser."""
KEEPALIVE_SECONDS = 10.0
"""After this long without a change, the server sends a comment to detect whether the browser is still connected."""
MACHINE_ACTIONS = {
    "kill": "kill",
    "start": "restart",
    "pause": "pause",
    "resume": "resume",
    "cut off": "cut_off",
    "heal": "heal",
}
"""The actions that a user can apply to a machine, each with the name of the playground method that performs it."""
MAX_COMMAND_BYTES = 1000
"""The maximum size of a command from the page."""
RESPONSE_HEADERS = {
    "Cache-Control": "no-store",
    "Content-Security-Policy": "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; "
    "connect-src 'self'; img-src data:; frame-ancestors 'none'; base-uri 'none'; form-action 'none'",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "same-origin",  # The URL contains the secret token.
    "X-Content-Type-Options": "nosniff",
}


# ---- Pure functions that build the page's content ----


def build_machine_rows(
    view: ClusterView,
    instances: Iterable[Machine],
    disconnected: Iterable[str],
    is_paused: Callable[[Machine], bool],
) -> list[dict[str, Any]]:
    """Build the web page's table of machines, with one row for each machine and the etcd member that runs on it.

    The rows are sorted by name, and are followed by one row for each member that has no machine. The values for a
    missing member or machine are empty. `disconnected` holds the IDs of the instances that are cut off from the
    network.
    """
    members = {get_member_address(member): member for member in sort_members_by_name(view)}
    table = []
    for machine in machines.sort_by_name(instances):
        state = "paused" if machine.pid is not None and is_paused(machine) else machine.state
        cut_off = machine.instance in disconnected
        table.append(
            {
                "instance": machine.instance,
                "address": machine.address,
                "state": f"{state}, cut off" if cut_off else state,
                **build_member_cells(
                    members.pop(machine.address, None), view, machine.name or machine.instance
                ),
                "actions": list_available_actions(machine, state, cut_off=cut_off),
            }
        )
    for address, member in members.items():
        missing = {"instance": "", "address": address, "state": "no machine", "actions": []}
        table.append({**missing, **build_member_cells(member, view)})
    return table


def build_member_cells(member: Member | None, view: ClusterView, name: str = "") -> dict[str, Any]:
    """Return the table cells that describe an etcd member, such as its role, health and version.

    If `member` is None, all cells except the name are empty.
    """
    if member is None:
        return {"name": name, "id": "", "role": "", "health": "", "serving": False, "version": "", "bytes": 0}
    return {
        "name": member.name or name or "(no name yet)",
        "id": format_hex_id(member.id),
        "role": "leader" if member == view.leader else get_member_role(member),
        "health": describe_health(member),
        "serving": member.health.serving,
        "version": member.health.version,
        "bytes": member.health.db_size,
    }


def list_available_actions(machine: Machine, state: str, *, cut_off: bool) -> list[str]:
    """Return the actions, such as "kill" or "pause", that the page offers for a machine in its current state.

    Containers are the only machines that can be cut off from the network.
    """
    if machine.pid is None:
        return ["start"] if state in {"stopped", "exited"} else []
    network = ["heal" if cut_off else "cut off"] if machine.kind == "container" else []
    return ["kill", "resume" if state == "paused" else "pause", *network]


def format_journal_record(record: Mapping[str, Any], started: float) -> str | None:
    """Format a journal record as one line, or return None if the page does not show such records.

    The line's timestamp is in seconds since `started`.
    """
    if record.get("kind") == "stack":
        reason = f": {record['reason']}" if record.get("reason") else ""
        return f"{record['at'] - started:6.1f} s  stack {record.get('stack')} {record.get('status')}{reason}"
    return format_event(record, started)


def get_cluster_identity(stack: Mapping[str, Any]) -> tuple[str | None, ...]:
    """Return the values that identify a stack's cluster: the stack ID, the TLS setting and the cluster name.

    The ID is not enough, because a stack in the status REVIEW_IN_PROGRESS has an ID but no parameters yet.
    """
    parameters = extract_parameters(stack)
    return stack.get("StackId"), parameters.get("Tls"), parameters.get("ClusterName")


# ---- The page and its threads ----


class LivePage:
    """The live page of one stack, as a context manager. `address` is the URL of the page."""

    def __init__(self, playground: Playground, stack: str, *, port: int = 0) -> None:
        """Bind the web server to `port`, or to any free port if `port` is 0."""
        self.stopping = threading.Event()
        """Set when the page shuts down. After that, browsers receive no more updates."""
        self.token = secrets.token_urlsafe(16)
        self._playground, self._stack, self._started = playground, stack, time.time()
        self._deploy_lock = threading.Lock()
        self._description: dict[str, Any] = {}
        self._observer = Observer(tuple)
        self._machine_records: list[dict[str, Any]] = []
        self._lines: list[str] = []
        self._disconnected: set[str] = set()
        self._deployment: dict[str, Any] = {}
        try:
            self._server = LivePageServer((SERVER_HOST, port), self)
        except OSError as error:
            raise PlaygroundError(
                f"The page cannot listen on port {port} of {SERVER_HOST}: {error}"
            ) from error
        self.address = f"http://{SERVER_HOST}:{self._server.server_port}/{self.token}/"
        self._threads = [
            self._create_thread(work)
            for work in (
                self._serve_requests,
                self._append_journal_events_until_stopped,
                self._poll_stack_and_update_observer,
            )
        ]

    def _create_thread(self, work: Callable[[], None]) -> threading.Thread:
        return threading.Thread(target=work, name="live page", daemon=True)

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        """Stop the running deployment, close every connection, and wait for every thread."""
        self.stopping.set()
        self._server.shutdown()
        self._server.server_close()
        for thread in self._threads:
            while thread.is_alive():
                self._playground.terminate_running_commands()
                thread.join(0.1)
        self._observer.stop()

    def build_page_state(self) -> dict[str, Any]:
        """Return the data that the page displays: the stack's status, machines, last deployment and events."""
        view = self._observer.latest
        return {
            "stack": self._stack,
            "status": self._description.get("StackStatus", ""),
            "size": extract_parameters(self._description).get("ClusterSize", ""),
            "kind": self._playground.kind,
            "quorum": view.has_quorum,
            "machines": build_machine_rows(
                view, self._playground.list_machines(), self._disconnected, machines.is_paused
            ),
            "deployment": self._deployment,
            "events": self._lines[-MAX_EVENT_LINES:],
        }

    def execute_command(self, command: Mapping[str, Any]) -> None:
        """Execute a command from the browser, which either starts a deployment or breaks or repairs a machine.

        Raise PlaygroundError, MachineError or NetworkError if the command is invalid or fails.
        """
        if command.get("do") == "deploy":
            self._start_deployment(command.get("size"))
            return
        action, instance = str(command.get("do")), str(command.get("machine"))
        machine = next(
            (machine for machine in self._playground.list_machines() if machine.instance == instance), None
        )
        if machine is None:
            raise PlaygroundError(f"There is no machine {instance}.")
        if action not in MACHINE_ACTIONS:
            raise PlaygroundError(
                f"{action} is not an action for a machine. These are: {', '.join(MACHINE_ACTIONS)}."
            )
        getattr(self._playground, MACHINE_ACTIONS[action])(machine)
        if action == "cut off":
            self._disconnected.add(instance)
        elif action == "heal":
            self._disconnected.discard(instance)
        self._add_event_line(f"page: {action} {machine.name or instance}")

    def _start_deployment(self, size: object) -> None:
        """Start `sam deploy` with the given cluster size in a background thread.

        Raise PlaygroundError if the size is invalid, the page is shutting down, or another deployment is running.
        """
        if type(size) is not int or not 1 <= size <= MAX_CLUSTER_SIZE:
            raise PlaygroundError(f"ClusterSize is a whole number from 1 to {MAX_CLUSTER_SIZE}.")
        if self.stopping.is_set():
            raise PlaygroundError("The playground is shutting down.")
        with self._deploy_lock:
            if self._deployment.get("runs"):
                raise PlaygroundError("A deployment is running already. Wait until it has ended.")
            self._add_event_line(f"page: sam deploy, ClusterSize={size}")
            self._deployment = {"size": size, "runs": True}

        thread = self._create_thread(lambda: self._run_deployment(size))
        self._threads.append(thread)
        thread.start()

    def _run_deployment(self, size: int) -> None:
        """Run `sam deploy`, and store its outcome for the page, which allows the next deployment."""
        try:
            deployment = self._playground.deploy(self._stack, {"ClusterSize": str(size)})
            result = {
                "ok": deployment.ok,
                "seconds": deployment.seconds,
                "reason": get_failure_reason(deployment),
            }
        except Exception as error:  # noqa: BLE001 - the page must show every kind of failure
            result = {"ok": False, "seconds": 0.0, "reason": str(error)}
        self._add_event_line(
            f"page: sam deploy, ClusterSize={size}: {'done' if result['ok'] else result['reason']}"
        )
        self._deployment = {"size": size, "runs": False, **result}

    def _add_event_line(self, text: str) -> None:
        self._lines.append(f"{time.time() - self._started:6.1f} s  {text}")

    def _serve_requests(self) -> None:
        self._server.serve_forever(poll_interval=0.1)

    def _append_journal_events_until_stopped(self) -> None:
        """Append new records of the playground's event log to the page's event list, until the page shuts down."""
        for record in self._playground.journal.follow(should_stop=self.stopping.is_set):
            if record["kind"] == "machine":
                self._machine_records.append(record)
            if text := format_journal_record(record, self._started):
                self._lines.append(text)

    def _poll_stack_and_update_observer(self) -> None:
        """Poll CloudFormation for the stack's description until the page shuts down.

        Replace the etcd observer whenever the stack's ID, TLS setting or cluster name changes.
        """
        while not self.stopping.is_set():
            with contextlib.suppress(BotoCoreError, ClientError):
                description = self._playground.describe_stack(self._stack) or {}
                if get_cluster_identity(description) != get_cluster_identity(self._description):
                    self._observer.stop()
                    self._observer = (
                        self._start_observer(extract_parameters(description))
                        if description
                        else Observer(tuple)
                    )
                self._description = description
            self.stopping.wait(STACK_POLL_INTERVAL_SECONDS)

    def _start_observer(self, parameters: Mapping[str, str]) -> Observer:
        """Start and return an observer that polls the etcd cluster of the stack with these parameters."""
        tls = parameters.get("Tls") == "on"
        cluster = parameters.get("ClusterName", self._stack)

        def load_bundle() -> Credentials | None:
            """Download the client certificates from S3, or return None if the cluster does not use TLS.

            The certificates are not cached, because the stack's CA may have changed since the last connection.
            """
            return (
                client_bundle.create_bundle_loader(self._playground, self._stack, cluster)() if tls else None
            )

        observer = Observer(lambda: find_running_client_urls(self._machine_records, tls=tls), load_bundle)
        observer.start()
        return observer


# ---- The web server ----


class LivePageServer(ThreadingHTTPServer):
    """An HTTP server that serves the live page to any client that knows its URL."""

    block_on_close = False  # Do not wait for browsers that are still connected.

    def __init__(self, address: tuple[str, int], live: LivePage) -> None:
        super().__init__(address, _RequestHandler)
        self.live = live

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Print the traceback of a failed request, unless the browser disconnected or the connection timed out."""
        if not isinstance(sys.exc_info()[1], ConnectionError | TimeoutError):
            super().handle_error(request, client_address)


class _RequestHandler(BaseHTTPRequestHandler):
    server: LivePageServer
    timeout = 60

    def do_GET(self) -> None:
        self._authorize_and_dispatch_request({"": self._send_page, "events": self._stream_page_state})

    def do_POST(self) -> None:
        self._authorize_and_dispatch_request({"orders": self._handle_command})

    def log_message(self, *_: Any) -> None:
        """Suppress the request log, which would otherwise clutter the user's terminal."""

    def _authorize_and_dispatch_request(self, handlers: Mapping[str, Callable[[], None]]) -> None:
        """Pass a request to its handler if it has the secret token and the expected Host and Origin headers.

        The headers are checked because other DNS names can also resolve to this address.
        """
        token, _, path = self.path.removeprefix("/").partition("/")
        host = f"{SERVER_HOST}:{self.server.server_port}"
        if (
            not secrets.compare_digest(token.encode(), self.server.live.token.encode())
            or self.headers.get("Host") != host
            or self.headers.get("Origin") not in {None, f"http://{host}"}
        ):
            self._send_complete_response(
                HTTPStatus.FORBIDDEN, b"This is not the address that `up` printed.\n"
            )
        elif path in handlers:
            handlers[path]()
        else:
            self._send_complete_response(HTTPStatus.NOT_FOUND, b"There is nothing here.\n")

    def _send_page(self) -> None:
        self._send_complete_response(HTTPStatus.OK, HTML_PATH.read_bytes(), "text/html; charset=utf-8")

    def _stream_page_state(self) -> None:
        """Send the page's data as a server-sent event after every change.

        The stream ends when the browser disconnects or the server shuts down.
        """
        self._send_status_and_headers(HTTPStatus.OK, "text/event-stream")
        live, last_state, sent_at = self.server.live, "", time.monotonic()
        while not live.stopping.is_set():
            if (state := json.dumps(live.build_page_state())) != last_state:
                self.wfile.write(f"data: {state}\n\n".encode())
                last_state, sent_at = state, time.monotonic()
            elif time.monotonic() - sent_at > KEEPALIVE_SECONDS:
                self.wfile.write(b":\n\n")
                sent_at = time.monotonic()
            live.stopping.wait(UPDATE_INTERVAL_SECONDS)

    def _handle_command(self) -> None:
        """Execute the JSON command in the request body, and respond with status 409 if it is invalid or fails."""
        length, command = self.headers.get("Content-Length", ""), None
        if length.isdecimal() and int(length) <= MAX_COMMAND_BYTES:
            with contextlib.suppress(ValueError):
                command = json.loads(self.rfile.read(int(length)))
        try:
            if not isinstance(command, dict):
                raise PlaygroundError("A command is a short JSON object.")  # noqa: TRY301 - all errors are answered below
            self.server.live.execute_command(command)
        except (PlaygroundError, MachineError, NetworkError) as error:
            self._send_complete_response(HTTPStatus.CONFLICT, str(error).encode())
        else:
            self._send_complete_response(HTTPStatus.OK, b"")

    def _send_complete_response(
        self, status: HTTPStatus, body: bytes, content_type: str = "text/plain; charset=utf-8"
    ) -> None:
        """Send a complete response with the given status and body."""
        self._send_status_and_headers(status, content_type, **{"Content-Length": str(len(body))})
        self.wfile.write(body)

    def _send_status_and_headers(self, status: HTTPStatus, kind: str, **extra_headers: str) -> None:
        self.send_response(status)
        for name, value in ({"Content-Type": kind} | RESPONSE_HEADERS | extra_headers).items():
            self.send_header(name, value)
        self.end_headers()
