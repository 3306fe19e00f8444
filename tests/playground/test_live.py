"""The live page: what it shows, who may send it orders, and how it works in a real browser."""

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
from playground.client.account import Deployment
from playground.client.local import Playground
from playground.demo import live
from playground.demo.live import Live
from playground.host.journal import Journal
from playground.host.waiting import wait_until
from playground.machines import machines
from playground.machines.machines import Machine, MachineError
from tests.playground.client import LONELY, Cloud
from tests.playground.test_machines import protect


def machine(number: int, **changed: Any) -> Machine:
    facts: dict[str, Any] = {
        "instance": f"i-{number}",
        "address": f"127.0.0.{number}",
        "name": f"etcd-{number}",
        "pid": 1,
        "state": "running",
        "protected": False,
        "user_data": b"",
        "image": "ami-1",
    }
    return Machine(**(facts | changed))


def member(number: int, *, is_learner: bool = False, leader: int = 1) -> Member:
    peer, health = (f"http://127.0.0.{number}:2380",), Health(serving=True, leader=leader, db_size=4096)
    return Member(number, f"etcd-{number}", peer, is_learner=is_learner, health=health)


# ---- values ----


def test_machines_are_shown_with_their_members_and_members_without_a_machine_last() -> None:
    view = ClusterView(1, (member(9), member(2, is_learner=True), member(1)), has_quorum=True)
    instances = [
        machine(2),
        machine(3, pid=None, state="stopped"),
        machine(1),
    ]  # by address, as after a replacement
    shown = live.rows(view, instances, {"i-2"}, lambda candidate: candidate.instance == "i-1")
    assert [(row["name"], row["role"], row["state"]) for row in shown] == [
        ("etcd-1", "leader", "paused"),
        ("etcd-2", "learner", "running, cut off"),
        ("etcd-3", "", "stopped"),
        ("etcd-9", "voter", "no machine"),
    ]
    assert [row["bytes"] for row in shown] == [4096, 4096, 0, 4096]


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
def test_only_what_can_be_done_is_offered(
    changed: Mapping[str, Any], state: str, *, cut_off: bool, expected: list[str]
) -> None:
    assert live.actions(machine(1, **changed), state, cut_off=cut_off) == expected


def test_a_stacks_status_is_a_line_and_a_call_is_none() -> None:
    record = {"at": 12.5, "kind": "stack", "stack": "etcd", "status": "UPDATE_FAILED", "reason": "no"}
    assert live.line(record, 10.0) == "   2.5 s  stack etcd UPDATE_FAILED: no"
    assert live.line({"at": 12.5, "kind": "call"}, 10.0) is None


# ---- orders, and who may send them ----


class FakePlayground:
    """Records the orders that it gets. A deployment lasts until `go_on` is set, or `end_commands` is called."""

    kind = "process"

    def __init__(self, folder: Path) -> None:
        self.journal = Journal(folder / "journal.jsonl")
        self.told: list[tuple[str, str]] = []
        self.go_on = threading.Event()

    def describe(self, stack: str) -> None:
        return None

    def machines(self) -> list[Machine]:
        return [machine(1, pid=None)]

    def kill(self, one: Machine) -> None:
        self.told.append(("kill", one.instance))

    def cut_off(self, one: Machine) -> None:
        raise MachineError("Only a container is cut off.")

    restart = pause = resume = heal = kill

    def deploy(self, stack: str, parameters: Mapping[str, str]) -> Deployment:
        self.told.append((stack, parameters["ClusterSize"]))
        assert self.go_on.wait(10)
        return Deployment(ok=False, status="", reason="nobody home", seconds=1.5, output="")

    def end_commands(self) -> None:
        self.go_on.set()


@pytest.fixture
def fake(tmp_path: Path) -> FakePlayground:
    return FakePlayground(tmp_path)


@pytest.fixture
def page(fake: FakePlayground) -> Iterator[Live]:
    with Live(cast("Playground", fake), "etcd") as running:
        yield running


def ask(
    page: Live, method: str, path: str, order: object = None, **headers: str
) -> tuple[int, str, Mapping[str, str]]:
    """The status, text and headers of an answer. ``path`` follows the page's address, unless it begins with /."""
    place = urlsplit(page.address)
    connection = http.client.HTTPConnection(place.netloc, timeout=5)
    try:
        whole = path if path.startswith("/") else place.path + path
        connection.request(method, whole, None if order is None else json.dumps(order), headers)
        answer = connection.getresponse()
        return answer.status, answer.read().decode(), dict(answer.headers)
    finally:
        connection.close()


def test_the_page_is_there_for_who_knows_its_address(page: Live) -> None:
    status, text, headers = ask(page, "GET", "")
    assert (status, text) == (200, live.PAGE.read_text())
    assert "frame-ancestors 'none'" in headers["Content-Security-Policy"]
    assert ask(page, "GET", "other")[0] == 404
    assert ask(page, "POST", "events", {})[0] == 404


def test_a_foreign_page_neither_reads_nor_orders(page: Live, fake: FakePlayground) -> None:
    order, host = {"do": "kill", "machine": "i-1"}, urlsplit(page.address).netloc
    strangers: list[tuple[str, dict[str, str]]] = [
        ("/orders", {}),
        ("/wrong/orders", {}),
        ("/%C3%A4/orders", {}),
        ("orders", {"Host": f"evil.example:{host.rpartition(':')[2]}"}),  # DNS may say 127.0.0.1
        ("orders", {"Host": "127.0.0.1"}),
        ("orders", {"Origin": "http://evil.example"}),
        ("orders", {"Origin": "null"}),
    ]
    for path, headers in strangers:
        assert ask(page, "POST", path, order, **headers)[0] == 403, (path, headers)
        assert ask(page, "GET", path.replace("orders", "events"), **headers)[0] == 403, (path, headers)
    assert fake.told == []
    assert ask(page, "POST", "orders", order, Origin=f"http://{host}")[0] == 200
    assert fake.told == [("kill", "i-1")]


@pytest.mark.parametrize(
    ("order", "said"),
    [
        ([], "short JSON object"),
        ({"do": "x" * live.LONGEST_COMMAND}, "short JSON object"),
        ({"do": "kill", "machine": "i-9"}, "There is no machine i-9."),
        ({"do": "stop", "machine": "i-1"}, "stop is not an action for a machine"),
        ({"do": "cut off", "machine": "i-1"}, "Only a container is cut off."),
        *(({"do": "deploy", "size": size}, "from 1 to 7") for size in (None, 0, 8, "3", 3.0, True)),
    ],
)
def test_what_cannot_be_done_is_one_sentence(page: Live, order: object, said: str) -> None:
    status, text, _ = ask(page, "POST", "orders", order)
    assert (status, said in text) == (409, True), text


def test_one_deployment_at_a_time_and_its_end_is_told(page: Live, fake: FakePlayground) -> None:
    assert ask(page, "POST", "orders", {"do": "deploy", "size": 3})[0] == 200
    assert "is running already" in ask(page, "POST", "orders", {"do": "deploy", "size": 5})[1]
    assert page.state()["deployment"] == {"size": 3, "runs": True}
    fake.go_on.set()
    wait_until(lambda: not page.state()["deployment"]["runs"], "the deployment ends")
    assert page.state()["deployment"]["reason"] == "nobody home"
    assert fake.told == [("etcd", "3")]


def test_the_end_ends_a_deployment_and_whoever_listens(fake: FakePlayground) -> None:
    with Live(cast("Playground", fake), "etcd") as page:
        place = urlsplit(page.address)
        connection = http.client.HTTPConnection(place.netloc, timeout=5)
        connection.request("GET", f"{place.path}events")
        answer = connection.getresponse()
        assert json.loads(answer.readline().removeprefix(b"data: "))["stack"] == "etcd"
        assert ask(page, "POST", "orders", {"do": "deploy", "size": 3})[0] == 200
    assert fake.go_on.is_set()
    answer.read()  # returns only if the page has ended the stream
    connection.close()
    with pytest.raises(ConnectionRefusedError):
        ask(page, "GET", "")


def test_a_command_that_runs_is_ended(tmp_path: Path) -> None:
    playground = Playground(tmp_path)
    statuses: list[int] = []

    def sleep() -> None:
        statuses.append(playground.run("sleep", "60", timeout=60, check=False).returncode)

    thread = threading.Thread(target=sleep)
    thread.start()
    wait_until(lambda: bool(playground._commands), "the command runs")
    playground.end_commands()
    thread.join(10)
    assert statuses == [-signal.SIGTERM]


# ---- a real browser, a real playground ----


OPTIONS = (
    *("--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--hide-scrollbars"),
    *("--no-first-run", "--disable-background-networking", "--disable-component-update", "--no-proxy-server"),
    *("--remote-debugging-pipe", "--use-mock-keychain"),
)
PHONE, DESK = (375, 812), (1280, 800)


class Browser:
    """One page in a real headless Chromium, which the test controls through its DevTools pipe.

    ``requests``: the URLs that it has requested. ``complaints``: the errors in it.
    """

    def __init__(self, profile: Path) -> None:
        program = (
            shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
        )
        if program is None:
            pytest.skip("there is no Chromium: apt-get install chromium")
        self.requests: list[str] = []
        self.complaints: list[str] = []
        self._number, self._pending = 0, b""
        theirs_in, self._write = os.pipe()
        self._read, theirs_out = os.pipe()
        # Chromium reads commands from descriptor 3 and answers on 4. A shell connects the pipes to them
        shell = f"exec {program} {' '.join(OPTIONS)} --user-data-dir={profile} 3<&{theirs_in} 4>&{theirs_out}"
        with (profile.parent / "chromium.log").open("wb") as log:
            self._process = subprocess.Popen(
                ["bash", "-c", shell],
                pass_fds=(theirs_in, theirs_out),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        os.close(theirs_in)
        os.close(theirs_out)
        self._session = ""
        target = self._call("Target.createTarget", url="about:blank")["targetId"]
        attached = self._call("Target.attachToTarget", targetId=target, flatten=True)
        self._session = attached["sessionId"]
        for domain in ("Page", "Runtime", "Log", "Network"):
            self._call(f"{domain}.enable")

    def open(self, url: str, size: tuple[int, int] = DESK, scheme: str = "light") -> None:
        """Load a page in a window of this size. The reader prefers the ``scheme`` ``light`` or ``dark``."""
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
        """The value of an expression in the page. If it is a promise, wait for it."""
        answer = self._call("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in answer, answer["exceptionDetails"]
        return answer["result"].get("value")

    def wait(self, condition: str) -> None:
        """Wait until an expression in the page is true, or until the test times out."""
        self.evaluate(
            f"new Promise(done => {{ const look = () => ({condition}) ? done() : setTimeout(look, 50); look() }})"
        )

    def close(self) -> None:
        os.close(self._write)  # Chromium ends when this pipe is closed
        try:
            self._process.wait(5)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        os.close(self._read)

    def _call(self, method: str, **parameters: Any) -> dict[str, Any]:
        self._number += 1
        message: dict[str, Any] = {"id": self._number, "method": method, "params": parameters}
        if self._session:
            message["sessionId"] = self._session
        os.write(self._write, json.dumps(message).encode() + b"\0")
        while (answer := self._next()).get("id") != self._number:
            self._note(answer)
        assert "error" not in answer, f"{method}: {answer['error']}"
        result: dict[str, Any] = answer["result"]
        return result

    def _next(self) -> dict[str, Any]:
        while b"\0" not in self._pending:
            piece = os.read(self._read, 1 << 16)
            assert piece, "Chromium has ended"
            self._pending += piece
        message, _, self._pending = self._pending.partition(b"\0")
        decoded: dict[str, Any] = json.loads(message)
        return decoded

    def _note(self, event: dict[str, Any]) -> None:
        purpose, parameters = event.get("method"), event.get("params", {})
        if purpose == "Network.requestWillBeSent":
            self.requests.append(parameters["request"]["url"])
        elif purpose == "Runtime.exceptionThrown":
            self.complaints.append(str(parameters["exceptionDetails"]))
        elif purpose == "Log.entryAdded" and parameters["entry"]["level"] == "error":
            self.complaints.append(str(parameters["entry"]))


@pytest.fixture
def browser(tmp_path: Path) -> Iterator[Browser]:
    actual = Browser(tmp_path / "profile")
    yield actual
    actual.close()


@pytest.fixture
def stack(cloud: Cloud) -> Iterator[str]:
    """A stack with one machine, which runs a cluster of one member."""
    created = cloud.create("live", LONELY, **cloud.lonely())
    assert created == "CREATE_COMPLETE", cloud.playground.reason("live")
    yield "live"
    cloud.playground.release(*(machine.instance for machine in cloud.playground.machines()))
    cloud.delete("live")


TEXT = "document.body.innerText"
TOO_WIDE = "document.documentElement.scrollWidth > document.documentElement.clientWidth"
PAPER = "getComputedStyle(document.body).backgroundColor"


@pytest.mark.stack
def test_a_browser_shows_a_member_hears_an_event_and_kills_a_machine(
    browser: Browser, cloud: Cloud, stack: str
) -> None:
    playground = cloud.playground
    lonely = cloud.machine()
    with Live(playground, stack) as page:
        colours = set()
        for scheme, size in (("light", DESK), ("dark", PHONE)):
            browser.open(page.address, size, scheme)
            browser.wait("document.querySelector('article.leader .good')")
            assert "leader lonely" in browser.evaluate(TEXT)
            assert not browser.evaluate(TOO_WIDE), f"it is wider than a window of {size[0]}"
            colours.add(browser.evaluate(PAPER))
        assert len(colours) == 2, "dark is not light"
        assert "cut off" in browser.evaluate("document.getElementById('processes').innerText")

        for protected, change in ((True, "protect"), (False, "unprotect")):
            protect(cloud, lonely, protected=protected)
            browser.wait(f"{TEXT}.includes('machine lonely ({lonely.address}) {change}')")

        def press(action: str) -> None:
            button = f"document.querySelector('button[data-key=\"{action} {lonely.instance}\"]')"
            browser.wait(button)
            browser.evaluate(f"{button}.click()")

        press("pause")
        wait_until(lambda: machines.is_paused(lonely), "the machine hangs")
        press("resume")
        wait_until(lambda: not machines.is_paused(lonely), "the machine goes on")
        press("kill")
        wait_until(lambda: playground.machines()[0].state == "stopped", "the machine is down")
        press("start")
        wait_until(lambda: playground.machines()[0].state == "running", "the machine is back")
        browser.wait("document.querySelector('article.leader .good')")
    browser.wait(f"{TEXT}.includes('it has ended')")
    assert {url.removesuffix("events").removesuffix("orders") for url in browser.requests} <= {
        page.address,
        "about:blank",
        "data:,",
    }
