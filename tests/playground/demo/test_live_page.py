"""Test the live page: what it shows, who may send it commands, and how it works in a real browser."""

from __future__ import annotations

import http.client
import json
import os
import shutil
import signal
import subprocess
import threading
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, cast
from urllib.parse import urlsplit

import pytest

from etcd_resize.model.membership import ClusterView, Health, Member
from playground.client.account import DeploymentResult
from playground.client.local import Playground
from playground.demo import live_page
from playground.demo.live_page import LivePage
from playground.host.journal import Journal
from playground.host.waiting import wait_until
from playground.machines import machines
from playground.machines.machines import Machine, MachineError
from tests.playground.stack_client import SINGLE_MEMBER_TEMPLATE, StackClient
from tests.support.stacks.instances import set_termination_protection


def build_machine(number: int, **overrides: Any) -> Machine:
    defaults: dict[str, Any] = {
        "instance": f"i-{number}",
        "address": f"127.0.0.{number}",
        "name": f"etcd-{number}",
        "pid": 1,
        "state": "running",
        "protected": False,
        "user_data": b"",
        "image": "ami-1",
    }
    return Machine(**(defaults | overrides))


def build_member(number: int, *, is_learner: bool = False, leader: int = 1) -> Member:
    peer, health = (f"http://127.0.0.{number}:2380",), Health(serving=True, leader=leader, db_size=4096)
    return Member(number, f"etcd-{number}", peer, is_learner=is_learner, health=health)


# ---- values ----


def test_rows_pair_machines_with_members_and_list_members_without_machine_last() -> None:
    view = ClusterView(
        1, (build_member(9), build_member(2, is_learner=True), build_member(1)), has_quorum=True
    )
    # The machines are ordered by address, as after a replacement.
    instances = [build_machine(2), build_machine(3, pid=None, state="stopped"), build_machine(1)]
    table_rows = live_page.build_machine_rows(
        view, instances, {"i-2"}, lambda candidate: candidate.instance == "i-1"
    )
    assert [(row["name"], row["role"], row["state"]) for row in table_rows] == [
        ("etcd-1", "leader", "paused"),
        ("etcd-2", "learner", "running, cut off"),
        ("etcd-3", "", "stopped"),
        ("etcd-9", "voter", "no machine"),
    ]
    assert [row["bytes"] for row in table_rows] == [4096, 4096, 0, 4096]


@pytest.mark.parametrize(
    ("changed", "state", "cut_off", "expected"),
    [
        ({}, "running", False, ["kill", "pause"]),
        ({}, "paused", False, ["kill", "resume"]),
        ({"kind": "container"}, "running", False, ["kill", "pause", "cut off"]),
        ({"kind": "container"}, "running", True, ["kill", "pause", "heal"]),
        ({"pid": None}, "stopped", False, ["start"]),
        ({"pid": None}, "never-booted", False, []),
    ],
)
def test_only_applicable_actions_are_offered(
    changed: Mapping[str, Any], state: str, *, cut_off: bool, expected: list[str]
) -> None:
    assert live_page.list_available_actions(build_machine(1, **changed), state, cut_off=cut_off) == expected


def test_stack_status_is_logged_but_api_call_is_not() -> None:
    record = {"at": 12.5, "kind": "stack", "stack": "etcd", "status": "UPDATE_FAILED", "reason": "no"}
    assert live_page.format_journal_record(record, 10.0) == "   2.5 s  stack etcd UPDATE_FAILED: no"
    assert live_page.format_journal_record({"at": 12.5, "kind": "call"}, 10.0) is None


# ---- commands, and who may send them ----


class RecordingPlayground:
    """A fake playground that records the commands that it receives.

    A deployment blocks until ``finish_deploy`` is set, which ``terminate_running_commands`` also does.
    """

    kind = "process"

    def __init__(self, folder: Path) -> None:
        self.journal = Journal(folder / "journal.jsonl")
        self.received: list[tuple[str, str]] = []
        self.finish_deploy = threading.Event()

    def describe_stack(self, stack: str) -> None:
        return None

    def list_machines(self) -> list[Machine]:
        return [build_machine(1, pid=None)]

    def kill(self, machine: Machine) -> None:
        self.received.append(("kill", machine.instance))

    def cut_off(self, machine: Machine) -> None:
        raise MachineError("Only a container is cut off.")

    restart = pause = resume = heal = kill

    def deploy(self, stack: str, parameters: Mapping[str, str]) -> DeploymentResult:
        self.received.append((stack, parameters["ClusterSize"]))
        assert self.finish_deploy.wait(10)
        return DeploymentResult(ok=False, status="", reason="nobody home", seconds=1.5, output="")

    def terminate_running_commands(self) -> None:
        self.finish_deploy.set()


@pytest.fixture
def fake(tmp_path: Path) -> RecordingPlayground:
    return RecordingPlayground(tmp_path)


@pytest.fixture
def page(fake: RecordingPlayground) -> Iterator[LivePage]:
    with LivePage(cast("Playground", fake), "etcd") as running:
        yield running


def send_request(
    page: LivePage, method: str, path: str, command: object = None, **headers: str
) -> tuple[int, str, Mapping[str, str]]:
    """Send an HTTP request to the page, and return the status, body and headers of the response.

    ``path`` is relative to the page's URL, unless it starts with a slash.
    """
    url = urlsplit(page.address)
    connection = http.client.HTTPConnection(url.netloc, timeout=5)
    try:
        full_path = path if path.startswith("/") else url.path + path
        connection.request(method, full_path, None if command is None else json.dumps(command), headers)
        response = connection.getresponse()
        return response.status, response.read().decode(), dict(response.headers)
    finally:
        connection.close()


def test_page_is_served_at_its_secret_url(page: LivePage) -> None:
    status, text, headers = send_request(page, "GET", "")
    assert (status, text) == (200, live_page.HTML_PATH.read_text())
    assert "frame-ancestors 'none'" in headers["Content-Security-Policy"]
    assert send_request(page, "GET", "other")[0] == 404
    assert send_request(page, "POST", "events", {})[0] == 404


def test_foreign_origin_can_neither_read_events_nor_send_commands(
    page: LivePage, fake: RecordingPlayground
) -> None:
    command, host = {"do": "kill", "machine": "i-1"}, urlsplit(page.address).netloc
    forbidden_requests: list[tuple[str, dict[str, str]]] = [
        ("/orders", {}),
        ("/wrong/orders", {}),
        ("/%C3%A4/orders", {}),
        # Its name may resolve to 127.0.0.1.
        ("orders", {"Host": f"evil.example:{host.rpartition(':')[2]}"}),
        ("orders", {"Host": "127.0.0.1"}),
        ("orders", {"Origin": "http://evil.example"}),
        ("orders", {"Origin": "null"}),
    ]
    for path, headers in forbidden_requests:
        assert send_request(page, "POST", path, command, **headers)[0] == 403, (path, headers)
        assert send_request(page, "GET", path.replace("orders", "events"), **headers)[0] == 403, (
            path,
            headers,
        )
    assert fake.received == []
    assert send_request(page, "POST", "orders", command, Origin=f"http://{host}")[0] == 200
    assert fake.received == [("kill", "i-1")]


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ([], "short JSON object"),
        ({"do": "x" * live_page.MAX_COMMAND_BYTES}, "short JSON object"),
        ({"do": "kill", "machine": "i-9"}, "There is no machine i-9."),
        ({"do": "stop", "machine": "i-1"}, "stop is not an action for a machine"),
        ({"do": "cut off", "machine": "i-1"}, "Only a container is cut off."),
        *(({"do": "deploy", "size": size}, "from 1 to 7") for size in (None, 0, 8, "3", 3.0, True)),
    ],
)
def test_invalid_command_is_refused_with_one_sentence(page: LivePage, command: object, message: str) -> None:
    status, text, _ = send_request(page, "POST", "orders", command)
    assert (status, message in text) == (409, True), text


def test_only_one_deployment_runs_at_a_time_and_its_result_is_reported(
    page: LivePage, fake: RecordingPlayground
) -> None:
    assert send_request(page, "POST", "orders", {"do": "deploy", "size": 3})[0] == 200
    assert "is running already" in send_request(page, "POST", "orders", {"do": "deploy", "size": 5})[1]
    assert page.build_page_state()["deployment"] == {"size": 3, "runs": True}
    fake.finish_deploy.set()
    wait_until(lambda: not page.build_page_state()["deployment"]["runs"], "the deployment ends")
    assert page.build_page_state()["deployment"]["reason"] == "nobody home"
    assert fake.received == [("etcd", "3")]


def test_closing_the_page_stops_the_deployment_and_event_streams(fake: RecordingPlayground) -> None:
    with LivePage(cast("Playground", fake), "etcd") as page:
        url = urlsplit(page.address)
        connection = http.client.HTTPConnection(url.netloc, timeout=5)
        connection.request("GET", f"{url.path}events")
        response = connection.getresponse()
        assert json.loads(response.readline().removeprefix(b"data: "))["stack"] == "etcd"
        assert send_request(page, "POST", "orders", {"do": "deploy", "size": 3})[0] == 200
    assert fake.finish_deploy.is_set()
    response.read()  # This returns only if the page has closed the stream.
    connection.close()
    with pytest.raises(ConnectionRefusedError):
        send_request(page, "GET", "")


def test_running_command_is_terminated(tmp_path: Path) -> None:
    playground = Playground(tmp_path)
    statuses: list[int] = []

    def sleep() -> None:
        statuses.append(playground.run_command("sleep", "60", timeout=60, check=False).returncode)

    thread = threading.Thread(target=sleep)
    thread.start()
    wait_until(lambda: bool(playground._running_commands), "the command runs")
    playground.terminate_running_commands()
    thread.join(10)
    assert statuses == [-signal.SIGTERM]


# ---- a real browser, a real playground ----


CHROMIUM_OPTIONS = (
    *("--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--hide-scrollbars"),
    *("--no-first-run", "--disable-background-networking", "--disable-component-update", "--no-proxy-server"),
    *("--remote-debugging-pipe", "--use-mock-keychain"),
)
PHONE_VIEWPORT, DESKTOP_VIEWPORT = (375, 812), (1280, 800)


class Browser:
    """One page in a real headless Chromium, which the test controls through its DevTools pipe.

    ``requests`` holds the URLs that the page has requested, and ``errors`` holds its exceptions and console errors.
    """

    def __init__(self, profile: Path) -> None:
        program = (
            shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
        )
        if program is None:
            pytest.skip("there is no Chromium: apt-get install chromium")
        self.requests: list[str] = []
        self.errors: list[str] = []
        self._message_id, self._pending = 0, b""
        browser_input, self._write = os.pipe()
        self._read, browser_output = os.pipe()
        # Chromium reads commands from descriptor 3 and responds on 4. A shell connects the pipes to them.
        redirections = f"3<&{browser_input} 4>&{browser_output}"
        shell = f"exec {program} {' '.join(CHROMIUM_OPTIONS)} --user-data-dir={profile} {redirections}"
        with (profile.parent / "chromium.log").open("wb") as log:
            self._process = subprocess.Popen(
                ["bash", "-c", shell],
                pass_fds=(browser_input, browser_output),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        os.close(browser_input)
        os.close(browser_output)
        self._session = ""
        target = self._call("Target.createTarget", url="about:blank")["targetId"]
        attached = self._call("Target.attachToTarget", targetId=target, flatten=True)
        self._session = attached["sessionId"]
        for domain in ("Page", "Runtime", "Log", "Network"):
            self._call(f"{domain}.enable")

    def open(self, url: str, size: tuple[int, int] = DESKTOP_VIEWPORT, scheme: str = "light") -> None:
        """Load a page in a window of this size, with ``light`` or ``dark`` as the preferred colour ``scheme``."""
        width, height = size
        self._call(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=1,
            mobile=width < 600,
        )
        self._call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        self._call("Page.navigate", url=url)
        self.evaluate(
            "new Promise(ready => document.readyState === 'complete' ? ready()"
            " : addEventListener('load', () => ready()))"
        )

    def evaluate(self, script: str) -> Any:
        """Evaluate an expression in the page, and return its value. If it is a promise, wait for it."""
        response = self._call("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in response, response["exceptionDetails"]
        return response["result"].get("value")

    def wait(self, condition: str) -> None:
        """Wait until an expression in the page is true, or until the test times out."""
        self.evaluate(
            f"new Promise(done => {{ const look = () => ({condition}) ? done() : setTimeout(look, 50); look() }})"
        )

    def close(self) -> None:
        os.close(self._write)  # Chromium exits when this pipe is closed.
        try:
            self._process.wait(5)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        os.close(self._read)

    def _call(self, method: str, **parameters: Any) -> dict[str, Any]:
        self._message_id += 1
        message: dict[str, Any] = {"id": self._message_id, "method": method, "params": parameters}
        if self._session:
            message["sessionId"] = self._session
        os.write(self._write, json.dumps(message).encode() + b"\0")
        while (response := self._read_message()).get("id") != self._message_id:
            self._record_event(response)
        assert "error" not in response, f"{method}: {response['error']}"
        result: dict[str, Any] = response["result"]
        return result

    def _read_message(self) -> dict[str, Any]:
        while b"\0" not in self._pending:
            chunk = os.read(self._read, 1 << 16)
            assert chunk, "Chromium has ended"
            self._pending += chunk
        message, _, self._pending = self._pending.partition(b"\0")
        decoded: dict[str, Any] = json.loads(message)
        return decoded

    def _record_event(self, event: dict[str, Any]) -> None:
        method, parameters = event.get("method"), event.get("params", {})
        if method == "Network.requestWillBeSent":
            self.requests.append(parameters["request"]["url"])
        elif method == "Runtime.exceptionThrown":
            self.errors.append(str(parameters["exceptionDetails"]))
        elif method == "Log.entryAdded" and parameters["entry"]["level"] == "error":
            self.errors.append(str(parameters["entry"]))


@pytest.fixture
def browser(tmp_path: Path) -> Iterator[Browser]:
    actual = Browser(tmp_path / "profile")
    yield actual
    actual.close()


@pytest.fixture
def stack(cloud: StackClient) -> Iterator[str]:
    """Create a stack with one machine that runs a single-member cluster, and yield its name."""
    created = cloud.create("live", SINGLE_MEMBER_TEMPLATE, **cloud.build_single_member_parameters())
    assert created == "CREATE_COMPLETE", cloud.playground.get_failure_reason("live")
    yield "live"
    cloud.playground.unprotect_instances(*(machine.instance for machine in cloud.playground.list_machines()))
    cloud.delete("live")


PAGE_TEXT_SCRIPT = "document.body.innerText"
OVERFLOW_SCRIPT = "document.documentElement.scrollWidth > document.documentElement.clientWidth"
BACKGROUND_COLOUR_SCRIPT = "getComputedStyle(document.body).backgroundColor"


@pytest.mark.ci
@pytest.mark.stack
def test_browser_shows_members_and_events_and_controls_a_machine(
    browser: Browser, cloud: StackClient, stack: str
) -> None:
    playground = cloud.playground
    only_machine = cloud.wait_for_machine()
    with LivePage(playground, stack) as page:
        colours = set()
        for scheme, size in (("light", DESKTOP_VIEWPORT), ("dark", PHONE_VIEWPORT)):
            browser.open(page.address, size, scheme)
            browser.wait("document.querySelector('article.leader .good')")
            assert "leader lonely" in browser.evaluate(PAGE_TEXT_SCRIPT)
            assert not browser.evaluate(OVERFLOW_SCRIPT), f"it is wider than a window of {size[0]}"
            colours.add(browser.evaluate(BACKGROUND_COLOUR_SCRIPT))
        assert len(colours) == 2, "dark is not light"
        assert "cut off" in browser.evaluate("document.getElementById('processes').innerText")

        for protected, change in ((True, "protect"), (False, "unprotect")):
            set_termination_protection(cloud, only_machine, protected=protected)
            browser.wait(f"{PAGE_TEXT_SCRIPT}.includes('machine lonely ({only_machine.address}) {change}')")

        def press(action: str) -> None:
            button = f"document.querySelector('button[data-key=\"{action} {only_machine.instance}\"]')"
            browser.wait(button)
            browser.evaluate(f"{button}.click()")

        press("pause")
        wait_until(lambda: machines.is_paused(only_machine), "the machine hangs")
        press("resume")
        wait_until(lambda: not machines.is_paused(only_machine), "the machine goes on")
        press("kill")
        wait_until(lambda: playground.list_machines()[0].state == "stopped", "the machine is down")
        press("start")
        wait_until(lambda: playground.list_machines()[0].state == "running", "the machine is back")
        browser.wait("document.querySelector('article.leader .good')")
    browser.wait(f"{PAGE_TEXT_SCRIPT}.includes('it has stopped')")
    assert {url.removesuffix("events").removesuffix("orders") for url in browser.requests} <= {
        page.address,
        "about:blank",
        "data:,",
    }
