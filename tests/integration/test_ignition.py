"""Ignition documents, checked by the real programs that read them on a machine: Ignition, systemd and Quadlet."""

from __future__ import annotations

import base64
import hashlib
import json
import re
import shlex
import subprocess
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from etcd_resize.errors import InvalidRequest
from etcd_resize.instance import ignition, instance_files, user_document
from etcd_resize.instance.instance_files import PROFILE_PATH
from etcd_resize.model.specs import FOLDER, MemberSpec
from tests.support.ignition import BASE, FEDORA, FLATCAR, FLATCAR_UNIT, Machine, podman
from tests.support.ignition import ignition as judge

pytestmark = [pytest.mark.ci, pytest.mark.integration]

LOCAL_BASE = json.dumps({**json.loads(BASE), "ignition": {"version": "3.1.0"}}).encode()
"""The user's document without the parts that Ignition would have to download."""

FLATCARS_OWN = {"ETCD_IMAGE_URL", "ETCD_IMAGE_TAG", "ETCD_USER", "ETCD_SSL_DIR"}

SYSTEMD = Path("/lib/systemd/systemd")

JUDGED = settings(max_examples=12, suppress_health_check=[HealthCheck.function_scoped_fixture])
"""Few examples, because each starts up to three processes."""


@pytest.fixture
def machines(tmp_path: Path) -> Callable[[], Machine]:
    """Make a new machine with each call."""
    number = iter(range(1000))
    return lambda: Machine(tmp_path / f"machine-{next(number)}")


def validate(document: bytes) -> str:
    """What ``ignition-validate`` says; empty if it accepts the document without a warning."""
    process = subprocess.run(
        [judge("usr/bin/ignition-validate"), "-"], input=document, capture_output=True, check=False
    )
    output = (process.stdout + process.stderr).decode().strip()
    assert bool(process.returncode) == ("error at" in output or "error:" in output), output
    return output


def load(unit: str, *folders: Path) -> str:
    """What systemd itself prints for a unit whose files and drop-ins are in ``folders``."""
    if not SYSTEMD.exists():
        pytest.skip(f"{SYSTEMD} is not there")
    root = folders[0]
    process = subprocess.run(
        # in a user namespace, because systemd does not run tests as root
        ["unshare", "--user", "--map-user=1000", str(SYSTEMD), "--test", "--system", f"--unit={unit}"],
        env={
            # the colon at the end adds the system's own units, because the targets are there
            "SYSTEMD_UNIT_PATH": f"{':'.join(map(str, folders))}:",
            "XDG_RUNTIME_DIR": str(root),
            "HOME": str(root),
        },
        stdin=subprocess.DEVNULL,
        capture_output=True,
        timeout=60,
        check=False,
    )
    output = process.stderr.decode()
    if "Failed to allocate manager object" in output:  # systemd needs a control group, even in a test
        pytest.skip(f"systemd cannot be tested here: {output.splitlines()[-1]}")
    parts = re.split(r"^\t-> Unit (.*):$", process.stdout.decode(), flags=re.MULTILINE)
    assert unit in parts, output
    return parts[parts.index(unit) + 1]


def environment_in(dump: str) -> dict[str, str]:
    """The variables that systemd would start the unit with."""
    lines = re.findall(r"^\t\tEnvironment: ([^=]*)=(.*(?:\n(?!\t\t).*)*)", dump, flags=re.MULTILINE)
    removed = re.findall(r"^\t\tUnsetEnvironment: (.*)$", dump, flags=re.MULTILINE)
    return {name: value for name, value in lines if name not in removed}


def settings_in(dump: str, *names: str) -> dict[str, str]:
    """Some settings of the unit."""
    return {name: re.findall(rf"^\t\t+{name}: (.*)$", dump, flags=re.MULTILINE)[-1] for name in names}


def quadlet(root: Path) -> str:
    """The unit that podman's generator makes from the Quadlet files in a machine's tree."""
    process = subprocess.run(
        [podman("usr/libexec/podman/quadlet"), "-dryrun"],
        env={"QUADLET_UNIT_DIRS": str(root / "etc/containers/systemd")},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=True,
    )
    header, _, unit = process.stdout.partition("---etcd-member.service---\n")
    assert (header, bool(unit)) == ("", True), process.stdout + process.stderr
    return unit


def etcd_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """The variables that etcd reads."""
    return {name: value for name, value in environment.items() if name.startswith("ETCD_")}


def flatcar_reads(machine: Machine) -> str:
    """How systemd reads etcd-member.service on Flatcar with this machine's tree."""
    own = machine.root / "usr/lib/systemd/system"
    own.mkdir(parents=True)
    (own / "etcd-member.service").write_text(FLATCAR_UNIT)
    (own / "coreos-metadata.service").write_text("[Service]\nExecStart=/usr/bin/true\n")
    return load("etcd-member.service", machine.root / "etc/systemd/system", own)


def fedora_reads(machine: Machine) -> str:
    """How systemd reads the unit that podman's generator makes on Fedora CoreOS with this machine's tree."""
    generated = machine.root / "run/systemd/generator"
    generated.mkdir(parents=True)
    (generated / "etcd-member.service").write_text(quadlet(machine.root))
    return load("etcd-member.service", machine.root / "etc/systemd/system", generated)


def contents(folder: Path) -> dict[str, str]:
    return {path.name: path.read_bytes().decode() for path in folder.iterdir()}


# --- Ignition ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("base", [b"", BASE])
@pytest.mark.parametrize("spec", [FLATCAR, FEDORA, replace(FEDORA, authority="PEM", peers="etcd-member")])
def test_ignition_validate_has_nothing_to_say_against_our_documents(spec: MemberSpec, base: bytes) -> None:
    assert validate(ignition.render(spec, base)) == ""


def test_ignition_validate_has_something_to_say_against_a_wrong_one() -> None:
    assert "error" in validate(b'{"ignition": {"version": "3.3.0"}, "systemd": {"units": [{"name": "a"}]}}')


def an_example(form: user_document.Form) -> Any:
    """A value of this form with every key, except the keys of later versions than the stack's documents have."""
    if isinstance(form, dict):
        return {key: an_example(inner) for key, inner in form.items() if key not in user_document._SINCE}
    if isinstance(form, list):
        return [an_example(form[0])]
    return {user_document.TEXT: "/x", user_document.NUMBER: 1, user_document.SWITCH: True}[form]


def test_ignition_knows_every_key_that_is_let_through() -> None:
    whole = an_example(user_document._SPECIFICATION)
    whole["ignition"]["version"] = ignition.VERSION
    output = validate(json.dumps(whole).encode())
    assert "error at $." in output  # Ignition has read all keys, and only the values are wrong
    assert "Unused key" not in output


@pytest.mark.parametrize(
    "wrong",
    [
        {"systemd": {"units": [{"name": "a.timer", "enable": True}]}},
        {"systemd": {"units": [{"name": "a.timer", "enabled": True, "contents": "[Timer]\n"}]}},
        {"systemd": {"units": [{"name": "a.service", "enabled": "true"}]}},
        {"systemd": {"units": [{"name": "a.service", "dropins": [{"name": "a"}]}]}},
        {"systemd": {"units": [{"name": "a"}]}},
        {"storage": {"files": [{"path": "/a", "mode": 755}]}},
        {"storage": {"files": [{"path": "/a", "mode": "0755"}]}},
        {"storage": {"files": [{"path": "a"}]}},
        {"storage": {"files": [{"path": "/a", "contents": {"source": "ftp://a/b"}}]}},
        {"storage": {"links": [{"path": "/a"}]}},
        {"networkd": {"units": []}},
    ],
)
def test_what_ignition_warns_of_or_refuses_is_refused(wrong: dict[str, Any]) -> None:
    base = json.dumps({"ignition": {"version": ignition.VERSION}, **wrong}).encode()
    assert validate(base) != ""
    with pytest.raises(InvalidRequest):
        ignition.render(FLATCAR, base)


def names(spec: MemberSpec) -> set[str]:
    """The files that every instance has."""
    guarded = instance_files.guarded(spec, "etcd-member.service", spec.environment(ignition.DATA_DIR), "", "")
    units = instance_files.units(spec, ["true"])
    return {
        *(path.lstrip("/") for path in (*guarded, f"{FOLDER}/container.sh", PROFILE_PATH)),
        *(f"etc/systemd/system/{name}" for name in units),
        "etc/systemd/system/etcd-member.service.d/99-etcd-resize.conf",
        "etc/systemd/system-preset/20-ignition.preset",
    }


def test_on_flatcar_the_tree_has_the_drop_in_the_presets_and_the_profile(
    machines: Callable[[], Machine],
) -> None:
    machine = machines()
    machine.apply(ignition.render(FLATCAR, b""))
    tree = machine.tree()
    presets = tree["etc/systemd/system-preset/20-ignition.preset"].removeprefix("100644 0:0 ")
    assert sorted(presets.splitlines()) == sorted(
        f"enable {unit}" for unit in ("etcd-member.service", *instance_files.STARTED)
    )
    assert tree["etc/profile.d/etcd-resize.sh"] == (
        "100644 0:0 export ETCDCTL_ENDPOINTS=http://10.0.0.2:2379\n"
    )
    assert {name for name, purpose in tree.items() if not purpose.startswith("40755 0:0")} == names(FLATCAR)


def test_on_fedora_coreos_the_tree_has_the_quadlet_and_a_directory_that_only_root_enters(
    machines: Callable[[], Machine],
) -> None:
    machine = machines()
    machine.apply(ignition.render(FEDORA, b""))
    tree = machine.tree()
    assert tree["var/lib/etcd"] == "40700 0:0"
    container = tree["etc/containers/systemd/etcd-member.container"]
    assert container.startswith("100644 0:0 [Unit]\nDescription=etcd\n")
    assert f"\nImage={FEDORA.image}\n" in container
    assert {name for name, purpose in tree.items() if purpose.startswith("100")} == {
        "etc/containers/systemd/etcd-member.container",
        *names(FEDORA),
    }
    # Ignition labels these folders and everything below them for SELinux, before the machine starts anything.
    drop_ins = "/etc/systemd/system/etcd-member.service.d"
    assert {"/etc/containers", "/etc/etcd-resize", drop_ins, "/etc/profile.d", "/var"} <= machine.relabeled


def test_a_shell_has_etcdctl_ready(machines: Callable[[], Machine]) -> None:
    machine = machines()
    machine.apply(ignition.render(FEDORA, b""))
    profile = machine.root / "etc/profile.d/etcd-resize.sh"
    process = subprocess.run(
        ["bash", "-ec", 'shopt -s expand_aliases; . "$0"; env; alias etcdctl', str(profile)],
        env={"PATH": "/usr/bin:/bin"},  # without this computer's etcdctl
        capture_output=True,
        text=True,
        check=True,
    ).stdout
    assert "ETCDCTL_ENDPOINTS=http://10.0.0.2:2379" in process.splitlines()
    (alias,) = re.findall(r"^alias etcdctl='(.*)'$", process, flags=re.MULTILINE)
    assert shlex.split(alias)[-2:] == ["etcd-member", "etcdctl"]


def test_what_the_user_brings_is_on_the_machine_byte_for_byte(machines: Callable[[], Machine]) -> None:
    machine, alone = machines(), machines()
    base = {**json.loads(LOCAL_BASE), "passwd": {}}  # the tree has no useradd, so it cannot add users
    document = ignition.render(FLATCAR, json.dumps(base).encode())
    machine.apply(document)
    alone.apply(json.dumps(base).encode())
    tree = machine.tree()
    presets = "etc/systemd/system-preset/20-ignition.preset"
    assert {name for name, purpose in alone.tree().items() if tree.get(name) != purpose} == {presets}
    root = machine.root
    assert (root / "etc/motd").read_bytes() == "grüße\r\n\ttab".encode()
    assert (root / "etc/localtime").readlink() == Path("/usr/share/zoneinfo/Europe/Berlin")
    system = root / "etc/systemd/system"
    assert (system / "fleet.service").read_bytes().decode() == base["systemd"]["units"][0]["contents"]
    assert (system / "locksmithd.service").readlink() == Path("/dev/null")
    assert sorted(contents(system / "etcd-member.service.d")) == [
        "10-limits.conf",
        "20-clct-etcd-member.conf",
        "99-etcd-resize.conf",
    ]
    enabled = (root / "etc/systemd/system-preset/20-ignition.preset").read_text().splitlines()
    assert {"enable etcd-member.service", "enable fleet.service"} <= set(enabled)


NAMES = st.from_regex(r"[a-z]{1,6}", fullmatch=True)
TEXT = st.text(st.characters(codec="utf-8", exclude_characters="\0"), max_size=30)
DATA = TEXT.map(lambda text: f"data:;base64,{base64.b64encode(text.encode()).decode()}")


@st.composite
def documents(draw: st.DrawFn) -> dict[str, Any]:
    """User documents that Ignition accepts."""
    paths = draw(st.lists(NAMES, max_size=4, unique=True))
    kinds = [draw(st.sampled_from(["files", "directories", "links"])) for _ in paths]
    storage: dict[str, list[dict[str, Any]]] = {"files": [], "directories": [], "links": []}
    for name, kind in zip(paths, kinds, strict=True):
        node: dict[str, Any] = {"path": f"/srv/{name}"}
        if kind == "files":
            node |= {"contents": {"source": draw(DATA)}, "mode": draw(st.sampled_from([0o600, 0o755]))}
        if kind == "links":
            node |= {"target": "/srv"}
        storage[kind].append(node)
    units = [
        {
            "name": f"{name}.service",
            "enabled": draw(st.booleans()),
            "contents": "[Install]\nWantedBy=multi-user.target",
        }
        for name in draw(st.lists(NAMES.filter(lambda name: name != "etcd"), max_size=3, unique=True))
    ]
    own = [{"name": "10-mine.conf", "contents": "[Service]\nEnvironment=ETCD_SNAPSHOT_COUNT=1 ETCD_NAME=x\n"}]
    if draw(st.booleans()):
        units.append({"name": "etcd-member.service", "dropins": own})
    version = draw(st.sampled_from(["3.0.0", "3.1.0", "3.2.0", "3.3.0"]))
    return {"ignition": {"version": version}, "storage": storage, "systemd": {"units": units}}


@JUDGED
@given(base=documents(), value=TEXT.filter(lambda text: not set(text) & set("\r\n")))
def test_the_document_is_what_ignition_itself_would_have_merged(
    base: dict[str, Any], value: str, tmp_path_factory: pytest.TempPathFactory
) -> None:
    spec = replace(FLATCAR, settings=(("ETCD_X", value),))
    managed = ignition.render(spec, json.dumps(base).encode())
    assert validate(managed) == ""
    own = ignition.render(spec, json.dumps({"ignition": {"version": "3.3.0"}}).encode())
    sources = [
        {"source": f"data:;base64,{base64.b64encode(part).decode()}"}
        for part in (json.dumps(base).encode(), own)
    ]
    existing = json.dumps({"ignition": {"version": "3.3.0", "config": {"merge": sources}}}).encode()
    candidate, other = (Machine(tmp_path_factory.mktemp("merged")) for _ in "12")
    assert candidate.fetch(managed), candidate.log.read_text()
    assert other.fetch(existing), other.log.read_text()
    assert candidate.config["storage"] == other.config["storage"]
    assert candidate.config["systemd"] == other.config["systemd"]


# --- the long document, which Ignition fetches -------------------------------------------------------


@contextmanager
def serving(body: bytes, address: str) -> Iterator[str]:
    """A web server that answers every request with ``body``. Yields its URL."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: object) -> None:  # noqa: A002 — the base class calls it so
            pass

    with ThreadingHTTPServer((address, 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield f"http://{address}:{server.server_port}/userdata?X-Amz-Signature=a%2Fb&x=y"
        finally:
            server.shutdown()
            thread.join()


def test_the_short_document_becomes_the_long_one(
    machines: Callable[[], Machine], addresses: list[str]
) -> None:
    long = ignition.render(FEDORA, json.dumps({**json.loads(LOCAL_BASE), "systemd": {}}).encode())
    direct, fetched = machines(), machines()
    with serving(long, addresses[0]) as url:
        short = ignition.fetching(url, hashlib.sha256(long).hexdigest())
        assert validate(short) == ""
        assert fetched.fetch(short), fetched.log.read_text()
    assert direct.fetch(long)
    assert fetched.config == direct.config


def test_a_long_document_of_another_sum_is_not_used(
    machines: Callable[[], Machine], addresses: list[str]
) -> None:
    machine = machines()
    with serving(ignition.render(FEDORA, b"") + b"\n", addresses[0]) as url:
        assert not machine.fetch(
            ignition.fetching(url, hashlib.sha256(ignition.render(FEDORA, b"")).hexdigest())
        )
    assert "hash verification failed" in machine.log.read_text()
    assert not (machine.folder / "config.json").exists()


# --- systemd and Quadlet -----------------------------------------------------------------------------


@JUDGED
@given(
    value=TEXT.map(lambda text: re.sub(r"[\r\n]", " ", text)),
    reads=st.sampled_from([flatcar_reads, fedora_reads]),
)
def test_one_document_starts_the_image_with_the_environment_of_the_spec_on_either_system(
    value: str, reads: Callable[[Machine], str], tmp_path_factory: pytest.TempPathFactory
) -> None:
    spec = replace(FEDORA, settings=(("ETCD_AUTO_COMPACTION_MODE", value),))
    machine = Machine(tmp_path_factory.mktemp("spec"))
    machine.apply(ignition.render(spec, b""))
    dump = reads(machine)
    variables = etcd_variables(environment_in(dump))
    expected = spec.environment(ignition.DATA_DIR) | {"ETCD_IMAGE": spec.image}
    assert {name: variables[name] for name in variables if name not in FLATCARS_OWN} == expected
    # systemd starts etcd again after a failure, but not after its removal: then etcd exits with status 0
    assert settings_in(dump, "Restart", "RestartSec") == {"Restart": "on-failure", "RestartSec": "1s"}
    # etcd may take as long as it needs to receive the data
    assert settings_in(dump, "TimeoutStartSec") == {"TimeoutStartSec": "infinity"}


def test_a_users_discovery_is_gone_and_the_users_other_settings_stay(machines: Callable[[], Machine]) -> None:
    machine = machines()
    base = {**json.loads(LOCAL_BASE), "passwd": {}}
    machine.apply(ignition.render(FLATCAR, json.dumps(base).encode()))
    dump = flatcar_reads(machine)
    variables = etcd_variables(environment_in(dump))
    assert variables == {
        **FLATCAR.environment(ignition.DATA_DIR),
        "ETCD_IMAGE_URL": "registry.example/coreos/etcd",
        "ETCD_IMAGE_TAG": "v3.5.16",
        "ETCD_USER": "etcd",
        "ETCD_SSL_DIR": "/etc/ssl/certs",
    }
    assert settings_in(dump, "LimitNOFILE") == {"LimitNOFILE": "100000"}
    # run.sh lies over this program, and leaves out the options that name another member
    assert re.search(r"Command Line: /usr/lib/coreos/etcd-wrapper .* --max-request-bytes=4194304 ", dump)


def test_podman_is_started_with_the_image_by_digest_the_data_and_every_variable(
    machines: Callable[[], Machine],
) -> None:
    machine = machines()
    machine.apply(ignition.render(FEDORA, b""))
    unit = quadlet(machine.root)
    (start,) = re.findall(r"^ExecStart=(.*)$", unit, flags=re.MULTILINE)
    words = shlex.split(start)
    assert words[:2] == ["/usr/bin/podman", "run"]
    assert words[-1] == FEDORA.image
    options = " ".join(words)
    for expected in (
        "--name etcd-member",
        "--network host",
        "--entrypoint /usr/local/bin/etcd",
        "-v /var/lib/etcd:/var/lib/etcd",
        "--security-opt label=disable",
        "--env=ETCD_*",
    ):
        assert f" {expected} " in options
    assert re.search(r"^\[Install\]\nWantedBy=multi-user.target$", unit, flags=re.MULTILINE)
