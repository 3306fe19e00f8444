"""Test that no presigned URL of the data is visible in a process, a file or the journal of an instance.

The agent runs the real curl, wget and Python against an HTTPS server, and each command is signed.
"""

from __future__ import annotations

import gzip
import hashlib
import os
import secrets
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path

import pytest

from etcd_resize.certificates import pki
from etcd_resize.instance import agent
from playground.host.waiting import wait_until
from tests.support.fakes.instance import IDENTITY, FakeInstance, build_signed_command
from tests.support.processes.recovery_member import BucketHandler, serve_folder
from tests.support.processes.tls import generate_key_pair

pytestmark = pytest.mark.ci  # `make tools` installs neither curl nor wget.

SIGNATURE = secrets.token_hex(16)
QUERY = f"X-Amz-Security-Token={'a%2Fb%2B' * 500}&X-Amz-Signature={SIGNATURE}"
"""A query string that is as long as one with a session token, and has the same escapes."""
DATABASE = hashlib.shake_128(b"database").digest(200_000)
SNAPSHOT = DATABASE + hashlib.sha256(DATABASE).digest()
INITIAL_CLUSTER = f"etcd-1={IDENTITY.peer_url}"
ETCDUTL_STUB = """[ "$2" = restore ] && [ "$3" != --help ] || exit 0
mkdir -p "${4#*=}/member/wal" && cp "$3" "${4#*=}/member/restored"
"""
SYSTEM_PROGRAM_DIR = "usr-bin"
TRANSFER_PROGRAMS = ("curl", "wget", "python3")
each_transfer = pytest.mark.parametrize(
    ("command", "program"),
    [
        *((command, program) for command in ("stage", "restore") for program in TRANSFER_PROGRAMS),
        *((command, program) for command in ("database", "log") for program in ("curl", "python3")),
    ],
)


@dataclass
class Bucket:
    """An HTTPS server that looks at all processes while it handles a request."""

    folder: Path
    url: str = ""
    accepts_request: Callable[[], bool] = lambda: True
    queries: list[str] = field(default_factory=list)
    exposures: list[str] = field(default_factory=list)
    """The names of the processes that had the signature in their arguments or their environment."""


def find_processes_with_signature() -> Iterator[str]:
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if any(SIGNATURE.encode() in (process / name).read_bytes() for name in ("cmdline", "environ")):
                yield (process / "comm").read_text().strip()


def find_files_with_signature(folder: Path) -> list[Path]:
    files = (path for path in folder.rglob("*") if path.parent.name != SYSTEM_PROGRAM_DIR and path.is_file())
    return [path for path in files if SIGNATURE.encode() in path.read_bytes()]


@pytest.fixture
def bucket(tmp_path: Path) -> Iterator[Bucket]:
    bucket = Bucket(tmp_path / "bucket")
    bucket.folder.mkdir()
    (bucket.folder / "snapshot.db").write_bytes(SNAPSHOT)

    class Handler(BucketHandler):
        def parse_request(self) -> bool:
            assert super().parse_request()
            bucket.queries.append(self.path.partition("?")[2])
            bucket.exposures.extend(find_processes_with_signature())
            if bucket.accepts_request():
                return True
            with suppress(OSError):
                self.send_error(HTTPStatus.FORBIDDEN)
            return False

        def log_message(self, *_: object) -> None:
            """Keep the URLs out of the file in which pytest captures the output."""

    with serve_folder(bucket.folder, IDENTITY.address, Handler) as format_source:
        bucket.url = format_source("snapshot.db").partition("snapshot.db")[0]
        yield bucket


def keep_only_transfer_program(instance: FakeInstance, bucket: Bucket, program: str) -> None:
    """Leave the instance with one real program for transfers, which trusts the bucket's certificate."""
    stubs, programs = instance.folder.parent / "bin", instance.folder.parent / SYSTEM_PROGRAM_DIR
    (stubs / "curl").unlink()
    programs.mkdir()
    for path in Path("/usr/bin").iterdir():
        if path.name not in TRANSFER_PROGRAMS:
            (programs / path.name).symlink_to(path)
    real_program = sys.executable if program == "python3" else shutil.which(program)
    assert real_program, f"this test needs {program}"
    (programs / program).symlink_to(real_program)
    certificate, wgetrc = str(bucket.folder / "server.pem"), bucket.folder / "wgetrc"
    wgetrc.write_text(f"ca_certificate = {certificate}\n")
    instance.variables = {
        "PATH": f"{stubs}:{programs}",
        "CURL_CA_BUNDLE": certificate,
        "SSL_CERT_FILE": certificate,
        "WGETRC": str(wgetrc),
    }


def prepare_command(instance: FakeInstance, bucket: Bucket, command: str, program: str) -> str:
    """Prepare an instance with TLS for a transfer, and return the signed command."""
    now = time.time()
    authority = pki.create_ca("etcd", now)
    public_key, key = generate_key_pair()
    certificate = pki.issue_member_certificate(authority, IDENTITY, public_key, now).certificate
    (instance.folder / "ca.pem").write_text(authority.certificate)
    (instance.folder / "member-key.pem").write_text(key)
    (instance.data / "member/snap").mkdir(parents=True)
    (instance.data / "member/snap/db").write_bytes(DATABASE)
    instance.mark_installed()
    instance.add_settings(TLS="yes", UPLOADS=bucket.url, LOG_UPLOADS=bucket.url)
    instance.set_log("a line of the log")
    instance.stub_command("etcdutl", ETCDUTL_STUB)
    instance.stub_command("sleep", "")
    keep_only_transfer_program(instance, bucket, program)

    source = f"{bucket.url}snapshot.db?{QUERY} {hashlib.sha256(SNAPSHOT).hexdigest()} 1000"
    pem = certificate + pki.build_crl(authority, {}, now)
    part_urls = [f"{bucket.url}part{number}?{QUERY}" for number in (1, 2)]
    commands = {
        "stage": agent.build_stage_command("name", INITIAL_CLUSTER, "token", source),
        "restore": agent.build_join_command(INITIAL_CLUSTER, "new", pem, source, "token"),
        "database": agent.build_database_upload_command("name", 150_000, part_urls),
        "log": agent.build_log_upload_command(1, f"{bucket.url}log.gz?{QUERY}"),
    }
    return build_signed_command(IDENTITY, commands[command], authority.key)


def start_agent(instance: FakeInstance) -> subprocess.Popen[str]:
    """Start the agent in a session of its own. The file ``output`` gets its response and its journal."""
    with (instance.folder.parent / "output").open("w") as output:
        return subprocess.Popen(
            ["sh", str(instance.folder / "agent.sh")],
            env=instance.variables,
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
            text=True,
            start_new_session=True,
        )


def kill_session(session: int) -> None:
    """Kill all processes of a session, as systemd kills those of a unit."""

    def kill_and_check_none_left() -> bool:
        running = 0
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                # A zombie has no command line.
                if os.getsid(int(process.name)) == session and (process / "cmdline").read_bytes():
                    os.kill(int(process.name), signal.SIGKILL)
                    running += 1
        return not running

    os.killpg(session, signal.SIGKILL)
    wait_until(kill_and_check_none_left, "the agent's processes have ended")


def assert_url_was_used_but_not_exposed(instance: FakeInstance, bucket: Bucket) -> None:
    assert set(bucket.queries) == {QUERY}
    assert bucket.exposures == []
    assert find_files_with_signature(instance.folder.parent) == []
    assert SIGNATURE not in instance.run("sh", "./agent.sh")


@each_transfer
def test_successful_transfer_exposes_no_url(
    instance: FakeInstance, bucket: Bucket, command: str, program: str
) -> None:
    request = prepare_command(instance, bucket, command, program)
    if command in {"stage", "restore"}:
        # The output of the failed attempt goes to the journal, too.
        bucket.accepts_request = lambda: len(bucket.queries) > 1
    start_agent(instance).communicate(request)

    assert_url_was_used_but_not_exposed(instance, bucket)
    if command == "log":
        assert gzip.decompress((bucket.folder / "log.gz").read_bytes()) == b"a line of the log\n"
    else:
        paths = sorted(
            bucket.folder.glob("part*") if command == "database" else instance.data.rglob("restored")
        )
        assert b"".join(path.read_bytes() for path in paths) == SNAPSHOT


@pytest.mark.long
@each_transfer
def test_denied_transfer_is_reported_without_its_url(
    instance: FakeInstance, bucket: Bucket, command: str, program: str
) -> None:
    request = prepare_command(instance, bucket, command, program)
    bucket.accepts_request = lambda: False
    start_agent(instance).communicate(request)

    assert_url_was_used_but_not_exposed(instance, bucket)
    report = (instance.folder.parent / "output").read_text() + instance.run("sh", "./agent.sh")
    expected = {
        "stage": "staging: name failed ",
        "restore": "etcd: cannot restore snapshot.db: ",
        "database": "sent: name 0 0 ",
        "log": "refused: ",
    }
    assert expected[command] in report


@pytest.mark.parametrize("command", ["stage", "restore", "database", "log"])
def test_killed_transfer_leaves_no_url_behind(instance: FakeInstance, bucket: Bucket, command: str) -> None:
    request = prepare_command(instance, bucket, command, "curl")
    process = start_agent(instance)

    def kill_agent() -> bool:
        kill_session(process.pid)
        return False

    bucket.accepts_request = kill_agent
    process.communicate(request)

    assert process.returncode == -signal.SIGKILL
    assert list(instance.runtime_dir.glob("request.*"))
    assert_url_was_used_but_not_exposed(instance, bucket)
