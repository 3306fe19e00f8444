"""Run the stack's part of the cloud-init UserData in a temporary directory, with stubs for system commands."""

from __future__ import annotations

import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_resize.cloudformation.member_spec import build_member_spec
from etcd_resize.cloudformation.stored_settings import parse_stored_settings
from etcd_resize.instance.cloud_init import render
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import INSTANCE_CONFIG_DIR, MemberSpec, ReleaseArchive
from etcd_resize.model.urls import PEER_PORT
from tests.support.fakes.builders.events import DEFAULT_TUNING_VARIABLES, SETTINGS
from tests.support.processes.addresses import TESTS_NETWORK

pytestmark = pytest.mark.ci  # Most of these tests run the instance's shell programs.

DEFAULTS = (("ETCD_SNAPSHOT_COUNT", "200"), ("ETCD_FEATURE_GATES", "CompactHashCheck=true"))
SPEC = MemberSpec(
    Identity("etcd", "etcd-2", "10.0.0.2"),
    "etcd",
    settings=(*DEFAULT_TUNING_VARIABLES, *DEFAULTS),
    release=ReleaseArchive("https://mirror/etcd.tar.gz", ("5" * 64,)),
)
SYSTEMCTL_STUB = """\
case "$*" in
    *LoadState*) echo loaded ;;
    *ExecStart*) cat TOP/command 2>/dev/null || echo "{ path=/usr/local/bin/etcd ; argv[]=/usr/local/bin/etcd ; }" ;;
    *EnvironmentFiles*) echo "TOP/etc/default/etcd (ignore_errors=yes)" ;;
esac
"""
"""A stub that responds as systemd does for the stack's unit."""


class FakeBoothookInstance:
    """A root directory in which the boothook has run as the instance ``i-1``."""

    def __init__(self, top: Path) -> None:
        self.root = top
        (top / "bin").mkdir()
        for name, text in {"systemctl": SYSTEMCTL_STUB, "systemd-run": "", "sync": ""}.items():
            self.stub_command(name, text)
        self.boot()

    def stub_command(self, name: str, script: str) -> None:
        path = self.root / "bin" / name
        path.write_text(f"#!/bin/sh\n{script.replace('TOP', str(self.root))}")
        path.chmod(0o755)

    def boot(self, spec: MemberSpec = SPEC, instance: str = "i-1") -> None:
        text = render(spec, b"").decode()
        for folder in ("/etc/", "/usr/lib/", "/usr/local/lib/", "/var/lib/", "/var/log/", "/run/"):
            text = text.replace(folder, f"{self.root}{folder}")
        self.run("-c", text, INSTANCE_ID=instance)

    def run(self, *command: str, **variables: str) -> str:
        environment = {"PATH": f"{self.root}/bin:/usr/bin:/bin", **variables}
        return subprocess.run(
            ["sh", *command], env=environment, check=True, capture_output=True, text=True
        ).stdout

    def prepare_path(self, path: str) -> Path:
        """Return the location of an absolute path below the root directory, and create its parent directory."""
        actual = self.root / path.removeprefix("/")
        actual.parent.mkdir(parents=True, exist_ok=True)
        return actual

    def run_check_script(self) -> str:
        return self.run(str(self.prepare_path(f"{INSTANCE_CONFIG_DIR}/check.sh"))).replace(str(self.root), "")


@pytest.fixture
def instance(tmp_path: Path) -> FakeBoothookInstance:
    return FakeBoothookInstance(tmp_path)


def test_instance_from_image_of_member_does_not_start_duplicate(instance: FakeBoothookInstance) -> None:
    data = instance.prepare_path("/var/lib/etcd/default/member/wal")
    data.mkdir(parents=True)
    join = instance.prepare_path(f"{INSTANCE_CONFIG_DIR}/join")
    join.write_text("ETCD_INITIAL_CLUSTER_STATE=new\n")
    instance.boot()
    assert (data.exists(), join.exists()) == (True, True)  # the same instance boots again
    instance.boot(replace(SPEC, identity=Identity("etcd", "etcd-3", "10.0.0.3")), "i-2")
    assert (data.exists(), join.exists()) == (False, False)
    assert instance.prepare_path("/var/lib/etcd/default.left/wal").exists()
    assert "ADDRESS=10.0.0.3" in instance.prepare_path(f"{INSTANCE_CONFIG_DIR}/settings").read_text()


def test_a_copy_of_an_instance_without_user_data_does_not_start_the_member(
    instance: FakeBoothookInstance,
) -> None:
    instance.prepare_path(f"{INSTANCE_CONFIG_DIR}/join").write_text("ETCD_INITIAL_CLUSTER_STATE=new\n")
    current = instance.prepare_path("/var/lib/cloud/data/instance-id")
    check = (str(instance.prepare_path(f"{INSTANCE_CONFIG_DIR}/data.sh")), "check")
    current.write_text("i-1\n")
    instance.run(*check)
    current.write_text("i-2\n")
    with pytest.raises(subprocess.CalledProcessError) as refused:
        instance.run(*check)
    assert "is a copy of i-1" in refused.value.stdout


@pytest.mark.parametrize(
    ("variable", "recorded"), [("iid-datasource-none", "iid-datasource-none"), ("", "i-1"), ("", "")]
)
def test_member_is_not_taken_for_a_copy_without_evidence(
    instance: FakeBoothookInstance, variable: str, recorded: str
) -> None:
    """The metadata service may be down, cloud-init may lack its deprecated variable, and the disk may be full."""
    instance.prepare_path(f"{INSTANCE_CONFIG_DIR}/join").write_text("ETCD_INITIAL_CLUSTER_STATE=new\n")
    instance.prepare_path("/var/lib/cloud/data/instance-id").write_text(f"{recorded}\n")
    instance.boot(instance=variable)
    instance.run(str(instance.prepare_path(f"{INSTANCE_CONFIG_DIR}/data.sh")), "check")
    instance.prepare_path("/var/lib/cloud/data/instance-id").write_text("i-2\n")
    instance.boot(instance="")
    assert not instance.prepare_path(f"{INSTANCE_CONFIG_DIR}/join").exists()


@pytest.mark.parametrize(
    ("tool", "script", "problem"),
    [
        ("df", '[ "$1" != -Pm ] && echo header && echo /dev/root 9000 0 2048 1% /', "only 2 MB are free"),
        ("df", "exit 1", "does not show the free space"),
        (
            "systemctl",
            f"case $* in *DropInPaths*) exit 1 ;; esac\n{SYSTEMCTL_STUB}",
            "does not list the files",
        ),
    ],
    ids=["df of uutils", "df fails", "systemctl fails"],
)
def test_check_does_not_pass_because_a_tool_fails(
    instance: FakeBoothookInstance, tool: str, script: str, problem: str
) -> None:
    instance.stub_command(tool, script)
    assert problem in instance.run_check_script()


def start_etcd(
    instance: FakeBoothookInstance, *flags: str, **variables: str
) -> tuple[dict[str, str], list[str]]:
    """Run ``run.sh``, and return the environment variables and flags with which it starts etcd."""
    etcd = instance.prepare_path("/usr/lib/etcd-resize/etcd")
    etcd.write_text('#!/bin/sh\nenv\nprintf -- "%s\\n" "flags:" "$@"\n')
    etcd.chmod(0o755)
    order = "ETCD_INITIAL_CLUSTER=a=http://a:2380\nETCD_INITIAL_CLUSTER_STATE=existing\n"
    instance.prepare_path(f"{INSTANCE_CONFIG_DIR}/join").write_text(order)
    text = instance.run(str(instance.prepare_path(f"{INSTANCE_CONFIG_DIR}/run.sh")), *flags, **variables)
    environment, _, rest = text.partition("flags:\n")
    return dict(line.split("=", 1) for line in environment.splitlines()), rest.splitlines()


def test_member_identity_cannot_be_overridden(instance: FakeBoothookInstance) -> None:
    flags = (
        "--name",
        "a",
        "--initial-cluster=x",
        "--wal-dir=/wal",
        "--discovery",
        "https://d",
        "--config-file=/x",
    )
    variables, remaining = start_etcd(
        instance, *flags, ETCD_NAME="b", ETCD_WAL_DIR="/wal", ETCD_DISCOVERY="https://d"
    )
    assert remaining == []
    assert (variables["ETCD_NAME"], variables["ETCD_INITIAL_CLUSTER"]) == ("etcd-2", "a=http://a:2380")
    assert not {"ETCD_WAL_DIR", "ETCD_DISCOVERY", "ETCD_CONFIG_FILE"} & set(variables)


def test_other_options_are_accepted_as_flags_and_variables(instance: FakeBoothookInstance) -> None:
    variables, remaining = start_etcd(
        instance,
        "--snapshot-count=555",
        "--max-request-bytes",
        "7",
        ETCD_MAX_REQUEST_BYTES="8",
        ETCD_TICK="1",
    )
    assert remaining == ["--snapshot-count=555", "--max-request-bytes", "7"]
    # etcd does not start if a flag and a variable set the same option.
    assert not {"ETCD_SNAPSHOT_COUNT", "ETCD_MAX_REQUEST_BYTES"} & set(variables)
    assert (variables["ETCD_TICK"], variables["ETCD_FEATURE_GATES"]) == ("1", "CompactHashCheck=true")
    variables, _ = start_etcd(instance, ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME="4h", ETCD_SNAPSHOT_COUNT="5")
    assert "ETCD_FEATURE_GATES" not in variables
    assert variables["ETCD_SNAPSHOT_COUNT"] == "5"


@pytest.mark.parametrize(
    ("version", "switch", "interval"),
    [
        (
            "3.5.37",
            {"ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_ENABLED": "true"},
            "ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_TIME",
        ),
        ("3.6.17", {"ETCD_FEATURE_GATES": "CompactHashCheck=true"}, "ETCD_COMPACT_HASH_CHECK_TIME"),
    ],
)
def test_user_overrides_switch_and_interval_of_hash_check_separately(
    instance: FakeBoothookInstance, version: str, switch: dict[str, str], interval: str
) -> None:
    """Regression: both shared one pattern, so setting the interval turned the check off."""

    def boot_member(instance_id: str, options: str) -> None:
        settings = parse_stored_settings(SETTINGS | {"EtcdVersion": version, "EtcdOptions": options})
        instance.boot(build_member_spec(settings, None, SPEC.identity, "etcd", ""), instance_id)

    def read_check_variables(*flags: str, **user_variables: str) -> dict[str, str]:
        variables, remaining = start_etcd(instance, *flags, **user_variables)
        assert remaining == list(flags)
        return {name: value for name, value in variables.items() if "HASH_CHECK" in name or "GATES" in name}

    boot_member("i-2", "")
    assert read_check_variables() == switch | {interval: "12m"}
    assert read_check_variables("--experimental-compact-hash-check-time", "2m") == switch
    for name in ("ETCD_COMPACT_HASH_CHECK_TIME", "ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_TIME"):
        assert read_check_variables(**{name: "2m"}) == switch | {name: "2m"}
    for flag in ("--feature-gates=CompactHashCheck=true", "--experimental-compact-hash-check-enabled=false"):
        assert read_check_variables(flag) == {interval: "12m"}
    boot_member("i-3", "compact-hash-check-time=2m")
    assert read_check_variables() == switch | {interval: "2m"}


def test_the_repair_of_a_lost_quorum_can_force_a_new_cluster(instance: FakeBoothookInstance) -> None:
    assert start_etcd(instance, "--force-new-cluster")[1] == ["--force-new-cluster"]


def test_etcd_also_logs_to_the_journal(instance: FakeBoothookInstance) -> None:
    for variables, remaining in (
        start_etcd(instance, "--log-outputs=/x"),
        start_etcd(instance, "--log-outputs", "/x"),
        start_etcd(instance, ETCD_LOG_OUTPUTS="/x"),
    ):
        assert (variables["ETCD_LOG_OUTPUTS"], remaining) == ("stderr,/x", [])


@pytest.mark.parametrize(("level", "used"), [("warn", None), ("fatal", None), ("debug", "debug")])
@pytest.mark.system_python
def test_log_level_cannot_hide_lines_that_agent_waits_for(
    instance: FakeBoothookInstance, level: str, used: str | None
) -> None:
    for variables, remaining in (
        start_etcd(instance, f"--log-level={level}", "--debug"),
        start_etcd(instance, "-log-level", level, "--debug"),
        start_etcd(instance, "--debug", ETCD_LOG_LEVEL=level),
    ):
        assert (variables.get("ETCD_LOG_LEVEL"), remaining) == (used, ["--debug"])


DEFAULTS_FILE, CONFIG_FILE = "/etc/default/etcd", "/etc/etcd/etcd.conf.yml"


@pytest.mark.parametrize(
    ("path", "text", "sentence"),
    [
        (DEFAULTS_FILE, "", ""),
        (DEFAULTS_FILE, "#ETCD_WAL_DIR=/wal\nETCD_NAME=a\nETCD_SNAPSHOT_COUNT=5\nETCD_DATA_DIR=/nowhere\n", ""),
        (DEFAULTS_FILE, "ETCD_CONFIG_FILE=/etc/etcd/conf.yml\n", ""),
        (
            DEFAULTS_FILE,
            "ETCD_WAL_DIR=/wal\n",
            f"{DEFAULTS_FILE} sets ETCD_WAL_DIR, with which etcd could start without its data",
        ),
        (DEFAULTS_FILE, "ETCD_UNSAFE_NO_FSYNC=true\n", "sets ETCD_UNSAFE_NO_FSYNC, with which etcd loses data"),
        (DEFAULTS_FILE, 'DAEMON_ARGS="--wal-dir=/wal"\n', f"{DEFAULTS_FILE} sets --wal-dir, with which"),
        (DEFAULTS_FILE, "DAEMON_ARGS=--force-new-cluster\n", "sets --force-new-cluster, with which etcd leaves"),
        (DEFAULTS_FILE, "ETCD_QUOTA_BACKEND_BYTES=9\n", "use its parameter QuotaBackendBytes"),
        (CONFIG_FILE, "name: a\ninitial-cluster: a=b\n", ""),
        (
            CONFIG_FILE,
            "quota-backend-bytes: 9\n",
            f"{CONFIG_FILE} sets quota-backend-bytes, which the stack sets: use its",
        ),
        (
            CONFIG_FILE,
            "snapshot-count: 9\n",
            f"etcd does not read {CONFIG_FILE}: write snapshot-count as Environment= into",
        ),
    ],
)  # fmt: skip
def test_dangerous_or_ignored_options_prevent_join(
    path: str, text: str, sentence: str, instance: FakeBoothookInstance
) -> None:
    instance.prepare_path(path).write_text(text)
    problem = instance.run_check_script()
    assert sentence in problem
    assert bool(sentence) == bool(problem)


@pytest.mark.parametrize(
    ("command", "sentence"),
    [
        ("/bin/sh -c /usr/local/bin/etcd --name a", ""),
        ("/opt/etcd/bin/etcd --name a", ""),
        ("/usr/bin/docker run etcd", "etcd.service runs /usr/bin/docker: remove that ExecStart"),
    ],
)
def test_user_unit_may_run_etcd_with_custom_command(
    command: str, sentence: str, instance: FakeBoothookInstance
) -> None:
    program = command.partition(" ")[0]
    instance.prepare_path("command").write_text(
        f"{{ path={program} ; argv[]={command} ; ignore_errors=no ; }}\n"
    )
    assert instance.run_check_script() == sentence
    over = instance.prepare_path("/etc/systemd/system/etcd.service.d/97-etcd-resize.conf")
    assert over.exists() == program.endswith("/etcd")


@pytest.mark.parametrize(
    ("path", "text", "problem"),
    [
        ("/bin/systemctl", "#!/bin/sh\necho masked", "etcd.service is masked"),
        ("/etc/systemd/system/store.service", "Conflicts=etcd.service", "its start would stop the member"),
        (
            "/etc/systemd/system/multi-user.target.wants/second.service",
            "ExecStart=/usr/bin/etcd --listen-peer-urls http://10.0.0.2:2380",
            "second.service starts a second etcd on port 2380",
        ),
        (DEFAULTS_FILE, "ETCD_DATA_DIR=/dev", "and not in /dev: mount your volume there"),
        ("/var/log/cloud-init.log", "[WARNING]: Failed loading yaml", "cannot use a part of BaseUserData"),
    ],
    ids=["masked unit", "conflicting unit", "second etcd", "unused volume", "skipped document"],
)
def test_configuration_that_would_break_the_member_prevents_join(
    instance: FakeBoothookInstance, path: str, text: str, problem: str
) -> None:
    instance.prepare_path(path).write_text(f"{text}\n")
    assert problem in instance.run_check_script()


def test_program_on_a_port_of_etcd_prevents_join(instance: FakeBoothookInstance) -> None:
    address = f"{TESTS_NETWORK}.255.254"
    instance.boot(replace(SPEC, identity=replace(SPEC.identity, address=address)), "i-2")
    with socket.create_server((address, PEER_PORT)):
        assert "uses port 2380, which the member needs" in instance.run_check_script()


def test_check_does_not_pass_if_it_cannot_read_or_write_its_own_files(instance: FakeBoothookInstance) -> None:
    refused_options = f"{INSTANCE_CONFIG_DIR}/refused"
    drop_in = "/etc/systemd/system/etcd.service.d/97-etcd-resize.conf"
    instance.prepare_path(refused_options).unlink()
    instance.prepare_path(drop_in).mkdir()
    instance.prepare_path("command").write_text("{ path=/opt/etcd ; argv[]=/opt/etcd ; }\n")
    assert instance.run_check_script() == f"cannot install {drop_in}; cannot read {refused_options}"


def test_lenient_document_may_keep_ignored_options(instance: FakeBoothookInstance) -> None:
    instance.boot(replace(SPEC, lenient=True), "i-2")
    instance.prepare_path(DEFAULTS_FILE).write_text("ETCD_WAL_DIR=/wal\nETCD_QUOTA_BACKEND_BYTES=9\n")
    instance.prepare_path(CONFIG_FILE).write_text("snapshot-count: 9\n")
    assert instance.run_check_script() == ""
    instance.prepare_path(DEFAULTS_FILE).write_text("DAEMON_ARGS=--force-new-cluster\n")
    assert "sets --force-new-cluster" in instance.run_check_script()


def test_concurrent_status_requests_share_one_check(instance: FakeBoothookInstance) -> None:
    """Each check reloads systemd, which takes seconds on a small instance that is still booting."""
    instance.prepare_path(f"{INSTANCE_CONFIG_DIR}/check.sh").write_text(
        "echo run >>runs; sleep 0.3; echo port 2379 is in use\n"
    )
    instance.prepare_path(f"{INSTANCE_CONFIG_DIR}/state").write_text("ready 3.6.17\n")
    agent = str(instance.prepare_path(f"{INSTANCE_CONFIG_DIR}/agent.sh"))
    with ThreadPoolExecutor(3) as pool:
        answers = [*pool.map(lambda _: instance.run(agent), range(3)), instance.run(agent)]
    failed = "failed: cannot become a member: port 2379 is in use"
    assert {answer.partition("\n")[0] for answer in answers} <= {"installing", failed}
    assert answers[-1].startswith(failed)
    assert instance.prepare_path(f"{INSTANCE_CONFIG_DIR}/runs").read_text() == "run\n"


def test_repeated_command_reuses_check_result(instance: FakeBoothookInstance) -> None:
    """The function waits five seconds for a response. Two concurrent commands would both move the data."""
    instance.prepare_path(f"{INSTANCE_CONFIG_DIR}/check.sh").write_text(
        "echo run >>runs; echo port 2379 is in use\n"
    )
    instance.prepare_path(f"{INSTANCE_CONFIG_DIR}/state").write_text("ready 3.6.17\n")
    order = "ETCD_INITIAL_CLUSTER=a=http://a:2380\nETCD_INITIAL_CLUSTER_STATE=existing\n"
    agent = str(instance.prepare_path(f"{INSTANCE_CONFIG_DIR}/agent.sh"))
    answers = [instance.run("-c", f"printf '{order}' | sh {agent}") for _ in range(2)]
    assert answers == ["refused: port 2379 is in use\n"] * 2
    assert instance.prepare_path(f"{INSTANCE_CONFIG_DIR}/runs").read_text() == "run\n"


def test_each_member_moves_the_upgrades_of_its_image_to_another_hour(tmp_path: Path) -> None:
    machine = FakeBoothookInstance(tmp_path)
    timer = machine.prepare_path("/usr/local/lib/systemd/system/apt-daily-upgrade.timer")
    assert not timer.exists()  # This image has no such timer.
    machine.prepare_path(f"/usr/lib/systemd/system/{timer.name}").write_text(
        "[Timer]\nOnCalendar=*-*-* 6:00\n"
    )
    times = []
    for number in range(1, 8):
        machine.boot(replace(SPEC, identity=Identity("db2", f"db2-{number}", "10.0.0.2")), f"i-1{number}")
        times.append(timer.read_text().split()[-1])
    assert times == ["8:00", "10:00", "12:00", "14:00", "16:00", "18:00", "20:00"]
