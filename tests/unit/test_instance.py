"""The stack's part of a UserData for cloud-init, run in a folder. The commands of the system have stand-ins."""

from __future__ import annotations

import subprocess
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_resize.instance.cloud_init import render
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import FOLDER, MemberSpec, Release
from tests.support.events import TUNED

DEFAULTS = (("ETCD_SNAPSHOT_COUNT", "200"), ("ETCD_FEATURE_GATES", "CompactHashCheck=true"))
SPEC = MemberSpec(
    Identity("etcd", "etcd-2", "10.0.0.2"),
    "etcd",
    settings=(*TUNED, *DEFAULTS),
    release=Release("https://mirror/etcd.tar.gz", ("5" * 64,)),
)
SYSTEMCTL = """\
case "$*" in
    *LoadState*) echo loaded ;;
    *ExecStart*) cat TOP/command 2>/dev/null || echo "{ path=/usr/local/bin/etcd ; argv[]=/usr/local/bin/etcd ; }" ;;
    *EnvironmentFiles*) echo "TOP/etc/default/etcd (ignore_errors=yes)" ;;
esac
"""
"""As systemd answers for the stack's unit."""


class Instance:
    """A root folder in which the boothook has run, as that of the instance ``i-1``."""

    def __init__(self, top: Path) -> None:
        self.top = top
        (top / "bin").mkdir()
        for name, text in {"systemctl": SYSTEMCTL, "systemd-run": "", "df": ""}.items():
            (top / "bin" / name).write_text(f"#!/bin/sh\n{text.replace('TOP', str(top))}")
            (top / "bin" / name).chmod(0o755)
        self.boot()

    def boot(self, spec: MemberSpec = SPEC, instance: str = "i-1") -> None:
        text = render(spec, b"").decode()
        for folder in ("/etc/", "/usr/lib/etcd-resize/", "/var/lib/", "/var/log/"):
            text = text.replace(folder, f"{self.top}{folder}")
        self.run("-c", text, INSTANCE_ID=instance)

    def run(self, *command: str, **variables: str) -> str:
        environment = {"PATH": f"{self.top}/bin:/usr/bin:/bin", **variables}
        return subprocess.run(
            ["sh", *command], env=environment, check=True, capture_output=True, text=True
        ).stdout

    def path(self, path: str) -> Path:
        actual = self.top / path.removeprefix("/")
        actual.parent.mkdir(parents=True, exist_ok=True)
        return actual

    def check(self) -> str:
        return self.run(str(self.path(f"{FOLDER}/check.sh"))).replace(str(self.top), "")


@pytest.fixture
def instance(tmp_path: Path) -> Instance:
    return Instance(tmp_path)


def test_an_image_of_a_member_starts_no_second_one(instance: Instance) -> None:
    data = instance.path("/var/lib/etcd/default/member/wal")
    data.mkdir(parents=True)
    join = instance.path(f"{FOLDER}/join")
    join.write_text("ETCD_INITIAL_CLUSTER_STATE=new\n")
    instance.boot()
    assert (data.exists(), join.exists()) == (True, True)  # the same instance boots again
    instance.boot(replace(SPEC, identity=Identity("etcd", "etcd-3", "10.0.0.3")), "i-2")
    assert (data.exists(), join.exists()) == (False, False)
    assert instance.path("/var/lib/etcd/default.left/wal").exists()
    assert "ADDRESS=10.0.0.3" in instance.path(f"{FOLDER}/settings").read_text()


def test_a_copy_of_an_instance_without_user_data_does_not_start_the_member(instance: Instance) -> None:
    instance.path(f"{FOLDER}/join").write_text("ETCD_INITIAL_CLUSTER_STATE=new\n")
    current = instance.path("/var/lib/cloud/data/instance-id")
    check = (str(instance.path(f"{FOLDER}/data.sh")), "check")
    current.write_text("i-1\n")
    instance.run(*check)
    current.write_text("i-2\n")
    with pytest.raises(subprocess.CalledProcessError) as refused:
        instance.run(*check)
    assert "is a copy of i-1" in refused.value.stdout


def started(instance: Instance, *flags: str, **variables: str) -> tuple[dict[str, str], list[str]]:
    """The variables and the flags with which ``run.sh`` starts etcd."""
    etcd = instance.path("/usr/lib/etcd-resize/etcd")
    etcd.write_text('#!/bin/sh\nenv\nprintf -- "%s\\n" "flags:" "$@"\n')
    etcd.chmod(0o755)
    order = "ETCD_INITIAL_CLUSTER=a=http://a:2380\nETCD_INITIAL_CLUSTER_STATE=existing\n"
    instance.path(f"{FOLDER}/join").write_text(order)
    text = instance.run(str(instance.path(f"{FOLDER}/run.sh")), *flags, **variables)
    environment, _, rest = text.partition("flags:\n")
    return dict(line.split("=", 1) for line in environment.splitlines()), rest.splitlines()


def test_who_a_member_is_cannot_be_changed(instance: Instance) -> None:
    flags = (
        "--name",
        "a",
        "--initial-cluster=x",
        "--wal-dir=/wal",
        "--discovery",
        "https://d",
        "--config-file=/x",
    )
    variables, remaining = started(
        instance, *flags, ETCD_NAME="b", ETCD_WAL_DIR="/wal", ETCD_DISCOVERY="https://d"
    )
    assert remaining == []
    assert (variables["ETCD_NAME"], variables["ETCD_INITIAL_CLUSTER"]) == ("etcd-2", "a=http://a:2380")
    assert not {"ETCD_WAL_DIR", "ETCD_DISCOVERY", "ETCD_CONFIG_FILE"} & set(variables)


def test_all_other_options_count_as_flags_and_as_variables(instance: Instance) -> None:
    variables, remaining = started(
        instance,
        "--snapshot-count=555",
        "--max-request-bytes",
        "7",
        ETCD_MAX_REQUEST_BYTES="8",
        ETCD_TICK="1",
    )
    assert remaining == ["--snapshot-count=555", "--max-request-bytes", "7"]
    # etcd does not start if a flag and a variable set the same
    assert not {"ETCD_SNAPSHOT_COUNT", "ETCD_MAX_REQUEST_BYTES"} & set(variables)
    assert (variables["ETCD_TICK"], variables["ETCD_FEATURE_GATES"]) == ("1", "CompactHashCheck=true")
    variables, _ = started(instance, ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME="4h", ETCD_SNAPSHOT_COUNT="5")
    assert "ETCD_FEATURE_GATES" not in variables
    assert variables["ETCD_SNAPSHOT_COUNT"] == "5"


def test_the_repair_of_a_lost_quorum_can_force_a_new_cluster(instance: Instance) -> None:
    assert started(instance, "--force-new-cluster")[1] == ["--force-new-cluster"]


def test_etcd_also_logs_to_the_journal(instance: Instance) -> None:
    for variables, remaining in (
        started(instance, "--log-outputs=/x"),
        started(instance, "--log-outputs", "/x"),
        started(instance, ETCD_LOG_OUTPUTS="/x"),
    ):
        assert (variables["ETCD_LOG_OUTPUTS"], remaining) == ("stderr,/x", [])


@pytest.mark.parametrize(("level", "used"), [("warn", None), ("fatal", None), ("debug", "debug")])
def test_etcd_logs_the_lines_that_the_instance_waits_for(
    instance: Instance, level: str, used: str | None
) -> None:
    for variables, remaining in (
        started(instance, f"--log-level={level}", "--debug"),
        started(instance, "-log-level", level, "--debug"),
        started(instance, "--debug", ETCD_LOG_LEVEL=level),
    ):
        assert (variables.get("ETCD_LOG_LEVEL"), remaining) == (used, ["--debug"])


DEFAULT, CONFIG = "/etc/default/etcd", "/etc/etcd/etcd.conf.yml"


@pytest.mark.parametrize(
    ("path", "text", "sentence"),
    [
        (DEFAULT, "", ""),
        (DEFAULT, "#ETCD_WAL_DIR=/wal\nETCD_NAME=a\nETCD_SNAPSHOT_COUNT=5\nETCD_DATA_DIR=/nowhere\n", ""),
        (DEFAULT, "ETCD_CONFIG_FILE=/etc/etcd/conf.yml\n", ""),
        (DEFAULT, "ETCD_WAL_DIR=/wal\n", f"{DEFAULT} sets ETCD_WAL_DIR, with which etcd could start without its data"),
        (DEFAULT, "ETCD_UNSAFE_NO_FSYNC=true\n", "sets ETCD_UNSAFE_NO_FSYNC, with which etcd loses data"),
        (DEFAULT, 'DAEMON_ARGS="--wal-dir=/wal"\n', f"{DEFAULT} sets --wal-dir, with which"),
        (DEFAULT, "DAEMON_ARGS=--force-new-cluster\n", "sets --force-new-cluster, with which etcd leaves"),
        (DEFAULT, "ETCD_QUOTA_BACKEND_BYTES=9\n", "use its parameter QuotaBackendBytes"),
        (CONFIG, "name: a\ninitial-cluster: a=b\n", ""),
        (CONFIG, "quota-backend-bytes: 9\n", f"{CONFIG} sets quota-backend-bytes, which the stack sets: use its"),
        (CONFIG, "snapshot-count: 9\n", f"etcd does not read {CONFIG}: write snapshot-count as Environment= into"),
    ],
)  # fmt: skip
def test_what_would_cost_data_or_be_lost_keeps_an_instance_from_joining(
    path: str, text: str, sentence: str, instance: Instance
) -> None:
    instance.path(path).write_text(text)
    problem = instance.check()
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
def test_the_user_s_unit_may_call_etcd_in_its_own_way(
    command: str, sentence: str, instance: Instance
) -> None:
    program = command.partition(" ")[0]
    instance.path("command").write_text(f"{{ path={program} ; argv[]={command} ; ignore_errors=no ; }}\n")
    assert instance.check() == sentence
    over = instance.path("/etc/systemd/system/etcd.service.d/97-etcd-resize.conf")
    assert over.exists() == program.endswith("/etcd")


def test_a_document_from_before_the_check_keeps_options_without_effect(instance: Instance) -> None:
    instance.boot(replace(SPEC, lenient=True), "i-2")
    instance.path(DEFAULT).write_text("ETCD_WAL_DIR=/wal\nETCD_QUOTA_BACKEND_BYTES=9\n")
    instance.path(CONFIG).write_text("snapshot-count: 9\n")
    assert instance.check() == ""
    instance.path(DEFAULT).write_text("DAEMON_ARGS=--force-new-cluster\n")
    assert "sets --force-new-cluster" in instance.check()


def test_questions_at_the_same_time_share_one_check(instance: Instance) -> None:
    """Each check reloads systemd, which takes seconds on a small instance that still boots."""
    instance.path(f"{FOLDER}/check.sh").write_text("echo run >>runs; sleep 0.3; echo port 2379 is in use\n")
    instance.path(f"{FOLDER}/state").write_text("ready 3.6.17\n")
    talk = str(instance.path(f"{FOLDER}/talk.sh"))
    with ThreadPoolExecutor(3) as pool:
        answers = [*pool.map(lambda _: instance.run(talk), range(3)), instance.run(talk)]
    failed = "failed: cannot become a member: port 2379 is in use"
    assert {answer.partition("\n")[0] for answer in answers} <= {"installing", failed}
    assert answers[-1].startswith(failed)
    assert instance.path(f"{FOLDER}/runs").read_text() == "run\n"


def test_a_repeated_order_does_not_wait_for_another_check(instance: Instance) -> None:
    """The function waits five seconds for an answer. Two orders at the same time would both move the data."""
    instance.path(f"{FOLDER}/check.sh").write_text("echo run >>runs; echo port 2379 is in use\n")
    instance.path(f"{FOLDER}/state").write_text("ready 3.6.17\n")
    order = "ETCD_INITIAL_CLUSTER=a=http://a:2380\nETCD_INITIAL_CLUSTER_STATE=existing\n"
    talk = str(instance.path(f"{FOLDER}/talk.sh"))
    answers = [instance.run("-c", f"printf '{order}' | sh {talk}") for _ in range(2)]
    assert answers == ["refused: port 2379 is in use\n"] * 2
    assert instance.path(f"{FOLDER}/runs").read_text() == "run\n"
