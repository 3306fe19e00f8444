"""Check Ignition documents with the real programs that read them on a machine: Ignition, systemd and Quadlet."""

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
from etcd_resize.instance import ignition, ignition_schema, instance_files
from etcd_resize.instance.instance_files import PROFILE_PATH
from etcd_resize.model.specs import INSTANCE_CONFIG_DIR, MemberSpec
from tests.support.machines.ignition import (
    BASE_DOCUMENT,
    FEDORA_SPEC,
    FLATCAR_SPEC,
    FLATCAR_UNIT,
    IgnitionMachine,
    require_ignition_program,
    require_podman_program,
)

pytestmark = [pytest.mark.ci, pytest.mark.integration]

LOCAL_BASE = json.dumps({**json.loads(BASE_DOCUMENT), "ignition": {"version": "3.1.0"}}).encode()
"""The user's document without the parts that Ignition would have to download."""

FLATCAR_VARIABLES = {"ETCD_IMAGE_URL", "ETCD_IMAGE_TAG", "ETCD_USER", "ETCD_SSL_DIR"}

SYSTEMD_PATH = Path("/lib/systemd/systemd")

FEW_EXAMPLES = settings(max_examples=12, suppress_health_check=[HealthCheck.function_scoped_fixture])
"""Hypothesis draws few examples here, because each example starts up to three processes."""


@pytest.fixture
def machines(tmp_path: Path) -> Callable[[], IgnitionMachine]:
    """Return a function that creates a new machine on each call."""
    number = iter(range(1000))
    return lambda: IgnitionMachine(tmp_path / f"machine-{next(number)}")


def run_ignition_validate(document: bytes) -> str:
    """Return the output of ``ignition-validate``, which is empty if it accepts the document without a warning."""
    process = subprocess.run(
        [require_ignition_program("usr/bin/ignition-validate"), "-"],
        input=document,
        capture_output=True,
        check=False,
    )
    output = (process.stdout + process.stderr).decode().strip()
    assert bool(process.returncode) == ("error at" in output or "error:" in output), output
    return output


def dump_unit(unit: str, *folders: Path) -> str:
    """Return systemd's own dump of a unit whose files and drop-ins are in ``folders``."""
    if not SYSTEMD_PATH.exists():
        pytest.skip(f"{SYSTEMD_PATH} is not there")
    root = folders[0]
    process = subprocess.run(
        # Use a user namespace, because systemd refuses to run in test mode as root.
        ["unshare", "--user", "--map-user=1000", str(SYSTEMD_PATH), "--test", "--system", f"--unit={unit}"],
        env={
            # The trailing colon appends the system's own unit path, which contains the targets.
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
    # systemd needs a control group even in test mode.
    if "Failed to allocate manager object" in output:
        pytest.skip(f"systemd cannot be tested here: {output.splitlines()[-1]}")
    parts = re.split(r"^\t-> Unit (.*):$", process.stdout.decode(), flags=re.MULTILINE)
    assert unit in parts, output
    return parts[parts.index(unit) + 1]


def parse_unit_environment(dump: str) -> dict[str, str]:
    """Return the variables with which systemd would start the dumped unit."""
    lines = re.findall(r"^\t\tEnvironment: ([^=]*)=(.*(?:\n(?!\t\t).*)*)", dump, flags=re.MULTILINE)
    removed = re.findall(r"^\t\tUnsetEnvironment: (.*)$", dump, flags=re.MULTILINE)
    return {name: value for name, value in lines if name not in removed}


def parse_unit_settings(dump: str, *names: str) -> dict[str, str]:
    """Return the named settings of the dumped unit."""
    return {name: re.findall(rf"^\t\t+{name}: (.*)$", dump, flags=re.MULTILINE)[-1] for name in names}


def generate_quadlet_unit(root: Path) -> str:
    """Return the unit that podman's generator creates from the Quadlet files in a root file system."""
    process = subprocess.run(
        [require_podman_program("usr/libexec/podman/quadlet"), "-dryrun"],
        env={"QUADLET_UNIT_DIRS": str(root / "etc/containers/systemd")},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=True,
    )
    header, _, unit = process.stdout.partition("---etcd-member.service---\n")
    assert (header, bool(unit)) == ("", True), process.stdout + process.stderr
    return unit


def filter_etcd_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Return only the variables that etcd reads."""
    return {name: value for name, value in environment.items() if name.startswith("ETCD_")}


def dump_flatcar_unit(machine: IgnitionMachine) -> str:
    """Return systemd's dump of etcd-member.service on Flatcar with this machine's files."""
    vendor_units = machine.root / "usr/lib/systemd/system"
    vendor_units.mkdir(parents=True)
    (vendor_units / "etcd-member.service").write_text(FLATCAR_UNIT)
    (vendor_units / "coreos-metadata.service").write_text("[Service]\nExecStart=/usr/bin/true\n")
    return dump_unit("etcd-member.service", machine.root / "etc/systemd/system", vendor_units)


def dump_fedora_unit(machine: IgnitionMachine) -> str:
    """Return systemd's dump of the unit that podman generates on Fedora CoreOS from this machine's files."""
    generated = machine.root / "run/systemd/generator"
    generated.mkdir(parents=True)
    (generated / "etcd-member.service").write_text(generate_quadlet_unit(machine.root))
    return dump_unit("etcd-member.service", machine.root / "etc/systemd/system", generated)


def read_files(folder: Path) -> dict[str, str]:
    return {path.name: path.read_bytes().decode() for path in folder.iterdir()}


# --- Ignition ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("base", [b"", BASE_DOCUMENT])
@pytest.mark.parametrize(
    "spec",
    [FLATCAR_SPEC, FEDORA_SPEC, replace(FEDORA_SPEC, ca_certificate="PEM", peer_common_name="etcd-member")],
)
def test_ignition_validate_accepts_rendered_documents(spec: MemberSpec, base: bytes) -> None:
    assert run_ignition_validate(ignition.render(spec, base)) == ""


def test_ignition_validate_rejects_an_invalid_document() -> None:
    assert "error" in run_ignition_validate(
        b'{"ignition": {"version": "3.3.0"}, "systemd": {"units": [{"name": "a"}]}}'
    )


def build_example(schema: ignition_schema.Schema) -> Any:
    """Build a value that has every key of this schema, except keys that are newer than the stack's documents."""
    if isinstance(schema, dict):
        return {
            key: build_example(inner)
            for key, inner in schema.items()
            if key not in ignition_schema._MIN_VERSION_BY_KEY
        }
    if isinstance(schema, list):
        return [build_example(schema[0])]
    return {ignition_schema.STRING: "/x", ignition_schema.INTEGER: 1, ignition_schema.BOOLEAN: True}[schema]


def test_ignition_knows_every_key_that_the_schema_allows() -> None:
    document = build_example(ignition_schema._IGNITION_SCHEMA)
    document["ignition"]["version"] = ignition.SPEC_VERSION
    output = run_ignition_validate(json.dumps(document).encode())
    assert "error at $." in output  # Ignition has read all keys, and rejects only the values.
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
def test_documents_that_ignition_warns_about_or_rejects_are_refused(wrong: dict[str, Any]) -> None:
    base = json.dumps({"ignition": {"version": ignition.SPEC_VERSION}, **wrong}).encode()
    assert run_ignition_validate(base) != ""
    with pytest.raises(InvalidRequest):
        ignition.render(FLATCAR_SPEC, base)


def list_expected_files(spec: MemberSpec) -> set[str]:
    """Return the paths of the files that every instance has."""
    guarded = instance_files.build_agent_files_with_etcd_wrapper(
        spec, "etcd-member.service", spec.build_etcd_environment(ignition.DATA_DIR), "", ""
    )
    units = instance_files.render_agent_and_etcd_install_units(spec, ["true"])
    return {
        *(path.lstrip("/") for path in (*guarded, f"{INSTANCE_CONFIG_DIR}/container.sh", PROFILE_PATH)),
        *(f"etc/systemd/system/{name}" for name in units),
        "etc/systemd/system/etcd-member.service.d/99-etcd-resize.conf",
        "etc/systemd/system-preset/20-ignition.preset",
    }


def test_flatcar_gets_the_drop_in_the_presets_and_the_profile(
    machines: Callable[[], IgnitionMachine],
) -> None:
    machine = machines()
    machine.apply(ignition.render(FLATCAR_SPEC, b""))
    tree = machine.describe_files()
    presets = tree["etc/systemd/system-preset/20-ignition.preset"].removeprefix("100644 0:0 ")
    assert sorted(presets.splitlines()) == sorted(
        f"enable {unit}" for unit in ("etcd-member.service", *instance_files.ENABLED_UNITS)
    )
    assert tree["etc/profile.d/etcd-resize.sh"] == (
        "100644 0:0 export ETCDCTL_ENDPOINTS=http://10.0.0.2:2379\n"
    )
    assert {
        name for name, purpose in tree.items() if not purpose.startswith("40755 0:0")
    } == list_expected_files(FLATCAR_SPEC)


def test_fedora_coreos_gets_the_quadlet_and_a_private_data_directory(
    machines: Callable[[], IgnitionMachine],
) -> None:
    machine = machines()
    machine.apply(ignition.render(FEDORA_SPEC, b""))
    tree = machine.describe_files()
    assert tree["var/lib/etcd"] == "40700 0:0"
    container = tree["etc/containers/systemd/etcd-member.container"]
    assert container.startswith("100644 0:0 [Unit]\nDescription=etcd\n")
    assert f"\nImage={FEDORA_SPEC.image}\n" in container
    assert {name for name, purpose in tree.items() if purpose.startswith("100")} == {
        "etc/containers/systemd/etcd-member.container",
        *list_expected_files(FEDORA_SPEC),
    }
    # Ignition labels these folders and everything below them for SELinux, before the machine starts anything.
    drop_ins = "/etc/systemd/system/etcd-member.service.d"
    assert {
        "/etc/containers",
        "/etc/etcd-resize",
        drop_ins,
        "/etc/profile.d",
        "/var",
    } <= machine.relabeled_paths


def test_shell_profile_configures_etcdctl(machines: Callable[[], IgnitionMachine]) -> None:
    machine = machines()
    machine.apply(ignition.render(FEDORA_SPEC, b""))
    profile = machine.root / "etc/profile.d/etcd-resize.sh"
    process = subprocess.run(
        ["bash", "-ec", 'shopt -s expand_aliases; . "$0"; env; alias etcdctl', str(profile)],
        env={"PATH": "/usr/bin:/bin"},  # This hides the host's etcdctl.
        capture_output=True,
        text=True,
        check=True,
    ).stdout
    assert "ETCDCTL_ENDPOINTS=http://10.0.0.2:2379" in process.splitlines()
    (alias,) = re.findall(r"^alias etcdctl='(.*)'$", process, flags=re.MULTILINE)
    assert shlex.split(alias)[-2:] == ["etcd-member", "etcdctl"]


def test_user_files_reach_the_machine_unchanged(machines: Callable[[], IgnitionMachine]) -> None:
    machine, alone = machines(), machines()
    base = {**json.loads(LOCAL_BASE), "passwd": {}}  # The test machine has no useradd.
    document = ignition.render(FLATCAR_SPEC, json.dumps(base).encode())
    machine.apply(document)
    alone.apply(json.dumps(base).encode())
    tree = machine.describe_files()
    presets = "etc/systemd/system-preset/20-ignition.preset"
    assert {name for name, purpose in alone.describe_files().items() if tree.get(name) != purpose} == {
        presets
    }
    root = machine.root
    assert (root / "etc/motd").read_bytes() == "grüße\r\n\ttab".encode()
    assert (root / "etc/localtime").readlink() == Path("/usr/share/zoneinfo/Europe/Berlin")
    system = root / "etc/systemd/system"
    assert (system / "fleet.service").read_bytes().decode() == base["systemd"]["units"][0]["contents"]
    assert (system / "locksmithd.service").readlink() == Path("/dev/null")
    assert sorted(read_files(system / "etcd-member.service.d")) == [
        "10-limits.conf",
        "20-clct-etcd-member.conf",
        "99-etcd-resize.conf",
    ]
    enabled = (root / "etc/systemd/system-preset/20-ignition.preset").read_text().splitlines()
    assert {"enable etcd-member.service", "enable fleet.service"} <= set(enabled)


NAME_STRATEGY = st.from_regex(r"[a-z]{1,6}", fullmatch=True)
TEXT_STRATEGY = st.text(st.characters(codec="utf-8", exclude_characters="\0"), max_size=30)
DATA_URL_STRATEGY = TEXT_STRATEGY.map(lambda text: f"data:;base64,{base64.b64encode(text.encode()).decode()}")


@st.composite
def draw_user_document(draw: st.DrawFn) -> dict[str, Any]:
    """Draw a user document that Ignition accepts."""
    paths = draw(st.lists(NAME_STRATEGY, max_size=4, unique=True))
    kinds = [draw(st.sampled_from(["files", "directories", "links"])) for _ in paths]
    storage: dict[str, list[dict[str, Any]]] = {"files": [], "directories": [], "links": []}
    for name, kind in zip(paths, kinds, strict=True):
        node: dict[str, Any] = {"path": f"/srv/{name}"}
        if kind == "files":
            node |= {
                "contents": {"source": draw(DATA_URL_STRATEGY)},
                "mode": draw(st.sampled_from([0o600, 0o755])),
            }
        if kind == "links":
            node |= {"target": "/srv"}
        storage[kind].append(node)
    units = [
        {
            "name": f"{name}.service",
            "enabled": draw(st.booleans()),
            "contents": "[Install]\nWantedBy=multi-user.target",
        }
        for name in draw(st.lists(NAME_STRATEGY.filter(lambda name: name != "etcd"), max_size=3, unique=True))
    ]
    drop_ins = [
        {"name": "10-mine.conf", "contents": "[Service]\nEnvironment=ETCD_SNAPSHOT_COUNT=1 ETCD_NAME=x\n"}
    ]
    if draw(st.booleans()):
        units.append({"name": "etcd-member.service", "dropins": drop_ins})
    version = draw(st.sampled_from(["3.0.0", "3.1.0", "3.2.0", "3.3.0"]))
    return {"ignition": {"version": version}, "storage": storage, "systemd": {"units": units}}


@FEW_EXAMPLES
@given(base=draw_user_document(), value=TEXT_STRATEGY.filter(lambda text: not set(text) & set("\r\n")))
def test_rendered_document_equals_the_result_of_ignitions_own_merge(
    base: dict[str, Any], value: str, tmp_path_factory: pytest.TempPathFactory
) -> None:
    spec = replace(FLATCAR_SPEC, settings=(("ETCD_X", value),))
    rendered = ignition.render(spec, json.dumps(base).encode())
    assert run_ignition_validate(rendered) == ""
    stack_part = ignition.render(spec, json.dumps({"ignition": {"version": "3.3.0"}}).encode())
    sources = [
        {"source": f"data:;base64,{base64.b64encode(part).decode()}"}
        for part in (json.dumps(base).encode(), stack_part)
    ]
    merging_document = json.dumps({"ignition": {"version": "3.3.0", "config": {"merge": sources}}}).encode()
    rendered_machine, merging_machine = (IgnitionMachine(tmp_path_factory.mktemp("merged")) for _ in "12")
    assert rendered_machine.run_fetch_stage(rendered), rendered_machine.log.read_text()
    assert merging_machine.run_fetch_stage(merging_document), merging_machine.log.read_text()
    assert rendered_machine.config["storage"] == merging_machine.config["storage"]
    assert rendered_machine.config["systemd"] == merging_machine.config["systemd"]


# --- the long document, which Ignition fetches -------------------------------------------------------


@contextmanager
def serve_document(body: bytes, address: str) -> Iterator[str]:
    """Run a web server that responds to every request with ``body``, and yield its URL."""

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


def test_pointer_document_fetches_the_full_document(
    machines: Callable[[], IgnitionMachine], addresses: list[str]
) -> None:
    long = ignition.render(FEDORA_SPEC, json.dumps({**json.loads(LOCAL_BASE), "systemd": {}}).encode())
    direct, fetched = machines(), machines()
    with serve_document(long, addresses[0]) as url:
        short = ignition.render_fetcher(url, hashlib.sha256(long).hexdigest())
        assert run_ignition_validate(short) == ""
        assert fetched.run_fetch_stage(short), fetched.log.read_text()
    assert direct.run_fetch_stage(long)
    assert fetched.config == direct.config


def test_fetched_document_with_a_wrong_checksum_is_rejected(
    machines: Callable[[], IgnitionMachine], addresses: list[str]
) -> None:
    machine = machines()
    with serve_document(ignition.render(FEDORA_SPEC, b"") + b"\n", addresses[0]) as url:
        assert not machine.run_fetch_stage(
            ignition.render_fetcher(url, hashlib.sha256(ignition.render(FEDORA_SPEC, b"")).hexdigest())
        )
    assert "hash verification failed" in machine.log.read_text()
    assert not (machine.folder / "config.json").exists()


# --- systemd and Quadlet -----------------------------------------------------------------------------


@FEW_EXAMPLES
@given(
    value=TEXT_STRATEGY.map(lambda text: re.sub(r"[\r\n]", " ", text)),
    reads=st.sampled_from([dump_flatcar_unit, dump_fedora_unit]),
)
def test_same_document_sets_the_same_environment_on_flatcar_and_fedora(
    value: str, reads: Callable[[IgnitionMachine], str], tmp_path_factory: pytest.TempPathFactory
) -> None:
    spec = replace(FEDORA_SPEC, settings=(("ETCD_AUTO_COMPACTION_MODE", value),))
    machine = IgnitionMachine(tmp_path_factory.mktemp("spec"))
    machine.apply(ignition.render(spec, b""))
    dump = reads(machine)
    variables = filter_etcd_variables(parse_unit_environment(dump))
    expected = spec.build_etcd_environment(ignition.DATA_DIR) | {"ETCD_IMAGE": spec.image}
    assert {name: variables[name] for name in variables if name not in FLATCAR_VARIABLES} == expected
    # systemd restarts etcd after a failure, but not after its removal, when etcd exits with status 0.
    assert parse_unit_settings(dump, "Restart", "RestartSec") == {"Restart": "on-failure", "RestartSec": "1s"}
    # etcd may take as long as it needs to receive the data.
    assert parse_unit_settings(dump, "TimeoutStartSec") == {"TimeoutStartSec": "infinity"}


def test_user_discovery_is_removed_and_other_user_settings_are_kept(
    machines: Callable[[], IgnitionMachine],
) -> None:
    machine = machines()
    base = {**json.loads(LOCAL_BASE), "passwd": {}}
    machine.apply(ignition.render(FLATCAR_SPEC, json.dumps(base).encode()))
    dump = dump_flatcar_unit(machine)
    variables = filter_etcd_variables(parse_unit_environment(dump))
    assert variables == {
        **FLATCAR_SPEC.build_etcd_environment(ignition.DATA_DIR),
        "ETCD_IMAGE_URL": "registry.example/coreos/etcd",
        "ETCD_IMAGE_TAG": "v3.5.16",
        "ETCD_USER": "etcd",
        "ETCD_SSL_DIR": "/etc/ssl/certs",
    }
    assert parse_unit_settings(dump, "LimitNOFILE") == {"LimitNOFILE": "100000"}
    # run.sh is mounted over this program, and drops the options that would configure a different member.
    assert re.search(r"Command Line: /usr/lib/coreos/etcd-wrapper .* --max-request-bytes=4194304 ", dump)


def test_podman_gets_the_image_digest_the_data_directory_and_all_variables(
    machines: Callable[[], IgnitionMachine],
) -> None:
    machine = machines()
    machine.apply(ignition.render(FEDORA_SPEC, b""))
    unit = generate_quadlet_unit(machine.root)
    (start,) = re.findall(r"^ExecStart=(.*)$", unit, flags=re.MULTILINE)
    arguments = shlex.split(start)
    assert arguments[:2] == ["/usr/bin/podman", "run"]
    assert arguments[-1] == FEDORA_SPEC.image
    options = " ".join(arguments)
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
