"""The dialect cloud-init: container machines boot from its documents.

Debian 12 has cloud-init 22.4 and systemd 252. Debian 13 has cloud-init 25.1 and systemd 257.
"""

from __future__ import annotations

import base64
import gzip
import hashlib
import platform
import re
import subprocess
import tarfile
import threading
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from etcd_resize.errors import Retryable
from etcd_resize.instance import instance_files, user_document, userdata
from etcd_resize.instance.agent import Agent, to_join
from etcd_resize.instance.cloud_init import fetching, render
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import FAILED, INSTALLING, READY, SILENT, InstanceStatus, MemberSpec, Release
from playground.host import tools
from playground.host.waiting import wait_until
from playground.machines import containers, images, tree
from playground.machines.network import Network
from tests.support.containers import alone
from tests.support.etcd import program
from tests.support.joining import ANEW, Cluster, joins, running
from tests.support.pages import blocks

pytestmark = [pytest.mark.integration, pytest.mark.timeout(600)]

RELEASES = (pytest.param("bookworm", marks=pytest.mark.long), pytest.param("trixie", marks=pytest.mark.ci))
LOGIN, _ = blocks("docs/lost-quorum.md")["Log in to an instance"]  # test_lost_quorum.py has the EC2 part
DPKG_STATUS = "var/lib/dpkg/status"
HEALTHY = ("sh", "-lc", "etcdctl endpoint health")
"""In a login shell, as users have it. The shell's profile sets the endpoint."""


def spec(address: str, **more: Any) -> MemberSpec:
    """A member without TLS."""
    return MemberSpec(Identity("etcd", "etcd-1", address), "token", **more)


def said(machine: containers.Container) -> InstanceStatus:
    """The status that the function gets from the instance."""
    identity = spec(machine.address).identity
    return Agent().ask([identity])[identity]


def ordered(identity: Identity) -> bool:
    """Whether the instance takes the order to join a new cluster. While it is slow, the function asks again."""
    with suppress(Retryable):
        Agent().order(identity, to_join(f"{identity.name}={identity.peer_url}", "new"))
        return True
    return False


@pytest.fixture(scope="module", autouse=True)
def _containers() -> None:
    if lacking := tree.missing():
        pytest.skip(lacking)


@pytest.fixture(params=RELEASES, scope="module")
def debian(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@dataclass
class Server:
    """Serves files at the host's address in a network. ``refusals``: how many requests for a file fail first."""

    address: str
    files: dict[str, bytes] = field(default_factory=dict)
    refusals: dict[str, int] = field(default_factory=dict)
    asked: list[str] = field(default_factory=list)
    queries: set[str] = field(default_factory=set)

    def url(self, path: str, content: bytes) -> str:
        """Serve the content at this path, and return the URL."""
        self.files[path] = content
        return f"http://{self.address}/{path}"

    def answer(self, handler: BaseHTTPRequestHandler) -> None:
        path, _, query = handler.path.strip("/").partition("?")
        self.asked.append(path)
        self.queries.add(query)
        refused = self.refusals.get(path, 0) >= self.asked.count(path)
        content = b"" if refused else self.files[path]
        handler.send_response(503 if refused else 200)
        handler.send_header("Content-Length", str(len(content)))
        handler.end_headers()
        handler.wfile.write(content)


@pytest.fixture
def server(net: Network) -> Iterator[Server]:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            created.answer(self)

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer((net.gateway, 0), Handler) as listening:
        created = Server(f"{net.gateway}:{listening.server_port}")
        thread = threading.Thread(target=listening.serve_forever)
        thread.start()
        try:
            yield created
        finally:
            listening.shutdown()
            thread.join()


def environment(machine: containers.Container) -> dict[str, str]:
    """The variables with which the machine's etcd was started."""
    pid = machine.run("systemctl", "show", "--property=MainPID", "--value", "etcd").strip()
    pairs = [text.partition("=") for text in machine.run("cat", f"/proc/{pid}/environ").split("\0")]
    return {name: value for name, _, value in pairs if name.startswith("ETCD_")}


def settle(machine: containers.Container) -> None:
    """Wait until cloud-init has ended. Its exit status does not count, because some things fail in any container."""
    machine.run("cloud-init", "status", "--wait", check=False)


# --- a machine of each Debian becomes a member ---


def cut_off(root: Path, base: Path) -> None:
    """Let dpkg believe that the power failed just before it had unpacked all of etcd-server."""
    packages = (base / "srv/apt/Packages").read_text(encoding="utf-8").split("\n\n")
    (etcd,) = (package for package in packages if package.startswith("Package: etcd-server\n"))
    previous = re.findall(r"^(?:Package|Version|Architecture|Maintainer|Description): .*", etcd, re.MULTILINE)
    status = (base / DPKG_STATUS).read_text(encoding="utf-8")
    (root / DPKG_STATUS).parent.mkdir(parents=True, exist_ok=True)
    dpkg_status = "\n".join([*previous, "Status: install reinstreq unpacked"])
    (root / DPKG_STATUS).write_text(f"{status.rstrip()}\n\n{dpkg_status}\n", encoding="utf-8")


@pytest.fixture
def joined(debian: str, net: Network, tmp_path: Path) -> Iterator[tuple[Cluster, containers.Container]]:
    """A machine that boots from a gzipped document, and a cluster with the same etcd version."""
    version = next(release.etcd for release in images.RELEASES if release.tree == debian)

    with running(tmp_path / "cluster", net, version) as cluster:
        document = gzip.compress(render(cluster.spec, b""), mtime=0)
        with containers.boot(
            document,
            folder=tmp_path,
            release=debian,
            within=net,
            prepare=lambda root: cut_off(root, tree.find(debian)),
        ) as booted:
            yield cluster, booted


def test_an_instance_becomes_a_member_whenever_it_reboots_and_again_after_it_was_removed(
    joined: tuple[Cluster, containers.Container], tmp_path: Path
) -> None:
    cluster, machine = joined
    cluster.until(lambda status: status.state == INSTALLING, "it installs")
    machine.until("test", "-e", "/usr/bin/etcd")
    machine.kill()  # the power fails while dpkg installs etcd
    machine.start()
    joins(cluster, machine, "etcd.service", "/var/lib/etcd/default")
    assert f"etcd Version: {cluster.status().version}\n" in machine.run("etcd", "--version")
    variables, expected = (
        environment(machine),
        cluster.spec.environment() | {"ETCD_INITIAL_CLUSTER_TOKEN": ANEW},
    )
    assert {name: variables.get(name) for name in expected} == expected
    assert set(variables) - set(expected) == {*instance_files.TOLD, "ETCD_UNSUPPORTED_ARCH"}
    # etcd 3.4 starts on arm64 only with this variable, and ignores it on other processors
    names = {"x86_64": "x86-64", "aarch64": "arm64"}
    assert variables["ETCD_UNSUPPORTED_ARCH"] == names[platform.machine()]

    # a user must log in, but the instance has no SSH key
    subprocess.run(["sh", "-euc", "\n".join(LOGIN)], cwd=tmp_path, check=True)
    machine.stop()
    machine.give((tmp_path / "login.txt").read_bytes())
    # cloud-init reads EC2's metadata at every boot, but the seed of this machine only once. So it must forget the seed
    # (check_instance_id of cloud-init's datasources).
    (machine.upper / "var/lib/cloud/instances/i-0playground/obj.pkl").unlink()
    machine.start()
    machine.until("grep", "you@example.org", "/root/.ssh/authorized_keys")
    assert machine.run("stat", "-c", "%a", "/root/.ssh") == "700\n"
    machine.until(*HEALTHY)


# --- both the user's document and the stack's take effect ---

OWN_PACKAGE = """\
Package: hello-base
Version: 1
Architecture: all
Maintainer: nobody <nobody@example.org>
Description: a package of the user's
"""
BASE = """\
#cloud-config
packages: [hello-base]
package_update: false
write_files:
- path: /etc/hello
  content: "h\u00e9llo"
- path: /etc/default/etcd
  content: |
    ETCD_DISCOVERY=https://discovery.etcd.io/none
    ETCD_SNAPSHOT_COUNT=777
- path: /etc/systemd/system/etcd.service.d/20-cloudinit.conf
  content: |
    [Service]
    Environment=ETCD_DISCOVERY=https://discovery.etcd.io/none
    Environment=ETCD_NAME=other
runcmd:
- etcd --version >/root/ran 2>&1
- exit 3
"""


def with_own_package(root: Path) -> None:
    """Add an APT repository with one package to the machine."""
    repository = root / "srv/own"
    package = root / "srv/hello-base"
    (package / "DEBIAN").mkdir(parents=True)
    (package / "DEBIAN/control").write_text(OWN_PACKAGE)
    repository.mkdir()
    built = repository / "hello-base_1_all.deb"
    subprocess.run(["dpkg-deb", "--build", str(package), str(built)], check=True, capture_output=True)
    content = built.read_bytes()
    (repository / "Packages").write_text(
        f"{OWN_PACKAGE}Filename: ./{built.name}\nSize: {len(content)}\nSHA256: {hashlib.sha256(content).hexdigest()}\n"
    )
    (root / "etc/apt/sources.list.d/own.list").write_text("deb [trusted=yes] file:/srv/own ./\n")


SCRIPT_OF_EVERY_BOOT = b"""\
#!/bin/sh
{ etcdctl version && systemctl is-enabled etcd-talk.socket etcd-prepare.service; } >>/root/seen
case $(grep -c etcdctl /root/seen) in
1) reboot && sleep 60 ;;
2) touch /root/cut && sleep 60 ;;
*) until [ -e /root/go ]; do sleep 0.1; done && mount -t tmpfs tmpfs /var/lib/etcd ;;
esac
"""


def test_etcd_is_installed_before_the_user_s_scripts_and_starts_after_them_whatever_they_do(
    debian: str, net: Network, tmp_path: Path
) -> None:
    """First, the script restarts the machine. Then the power fails while it runs. Last, it mounts the data's volume."""
    member = spec(f"{net.prefix}.1.11")
    script = user_document.write(user_document.part("text/x-shellscript-per-boot", SCRIPT_OF_EVERY_BOOT))
    clocks = {"etc/chrony/chrony.conf": "pool x\n", "etc/ntpsec/ntp.conf": "pool x"}

    def with_clocks(root: Path) -> None:
        for path, text in clocks.items():
            (root / path).parent.mkdir()
            (root / path).write_text(text)

    with containers.boot(
        render(member, script), folder=tmp_path, release=debian, within=net, prepare=with_clocks
    ) as machine:
        assert machine.process
        assert machine.process.wait(60) == containers.REBOOTS
        machine.start()
        machine.until("test", "-e", "/root/cut")
        machine.kill()
        machine.start()
        wait_until(lambda: "running the scripts" in said(machine).waits, "it runs the script", 60)
        machine.run("touch", "/root/go")
        wait_until(lambda: said(machine).state == READY, "it is ready", 60)
        observed = machine.run("cat", "/root/seen")
        assert (observed.count("etcdctl version"), observed.count("enabled")) == (3, 6)
        wait_until(lambda: ordered(member.identity), "it takes the order", 60)
        machine.until(*HEALTHY)
        assert "tmpfs" in machine.run("findmnt", "--target", "/var/lib/etcd/default/member/wal")
        for path in (*clocks, "etc/systemd/timesyncd.conf"):
            assert machine.run("cat", f"/{path}").count("169.254.169.123") == 1


# --- a release ---


def archive(folder: Path) -> bytes:
    """An archive like etcd's releases: all files are in a folder with the archive's name, etcd-vX-linux-ARCH."""
    name = "etcd-v3.5.1-linux-amd64"
    etcd = program()
    (folder / "README.md").write_text("not a program")
    path = folder / f"{name}.tar.gz"
    with tarfile.open(path, "w:gz", compresslevel=1) as archive:
        archive.add(folder / "README.md", f"{name}/README.md")
        for binary in ("etcd", "etcdctl"):
            archive.add(etcd.parent / binary, f"{name}/{binary}")
    return path.read_bytes()


SIGNED = (
    f"X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Security-Token={'IQoJ%2F%2BwEa%25n%3D' * 100}&response=a%20b"
)
"""The query of a URL that S3 has signed. No program on the way may give its characters another meaning."""


def test_a_release_is_fetched_again_if_it_must_be_verified_installed_and_outlives_a_reboot(
    debian: str, net: Network, server: Server, tmp_path: Path
) -> None:
    packed = archive(tmp_path)
    own = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
    server.refusals[own] = 1
    url = server.url(own, packed).removesuffix(own)
    release = Release(f"{url}{{arch}}?{SIGNED}", ("0" * 64, hashlib.sha256(packed).hexdigest()))
    member = spec(f"{net.prefix}.1.11", release=release)
    with containers.boot(alone(member), folder=tmp_path, release=debian, within=net) as machine:
        machine.until(*HEALTHY)
        settle(machine)
        assert (server.asked, server.queries) == ([own] * 2, {SIGNED})
        variables = environment(machine)
        assert {name: variables.get(name) for name in member.environment()} == member.environment()
        assert tools.etcd_version(program()) in machine.run("/usr/local/bin/etcd", "--version")
        assert machine.run("stat", "-c", "%U %a", "/var/lib/etcd/default") == "etcd 700\n"
        assert not (machine.upper / "usr/bin/etcd").exists()
        machine.run("sh", "-lc", "etcdctl put before reboot")
        machine.reboot()
        machine.until(*HEALTHY)
        assert machine.run("sh", "-lc", "etcdctl get --print-value-only before") == "reboot\n"
        assert server.asked == [own] * 2


@pytest.mark.long
def test_a_release_with_another_checksum_is_not_unpacked_and_the_instance_says_so(
    net: Network, server: Server, tmp_path: Path
) -> None:
    url = f"{server.url('etcd.tar.gz', archive(tmp_path))}?signature=secret"
    member = spec(f"{net.prefix}.1.11", release=Release(url, ("0" * 64,)))
    with containers.boot(render(member, b""), folder=tmp_path, within=net) as machine:
        wait_until(lambda: said(machine).state == FAILED, "it has failed", 60)
        digest = hashlib.sha256(server.files["etcd.tar.gz"]).hexdigest()
        expected = f"{url.partition('?')[0]}: its sha256 is {digest[:16]}..., wanted {'0' * 16}..."
        assert said(machine).words == expected
        assert list((machine.upper / "usr/local/bin").iterdir()) == []


# --- a document that does not fit into the UserData is fetched ---

LARGE = user_document.write(
    user_document.part(
        "text/cloud-config", f"{BASE}# {base64.b64encode(bytes(range(256)) * 60).decode()}\n".encode()
    ),
    user_document.part("text/cloud-boothook", b"#cloud-boothook\n#!/bin/sh\necho early >>/root/order\n"),
    user_document.part("text/x-shellscript", b"#!/bin/sh\necho late >>/root/order\n"),
)
"""Larger than EC2's limit for UserData."""


def test_a_large_document_is_fetched_verified_and_used_as_if_it_had_been_there(
    debian: str, net: Network, server: Server, tmp_path: Path
) -> None:
    member = spec(f"{net.prefix}.1.11")
    large = alone(member, LARGE)
    assert len(large) > userdata.USER_DATA_LIMIT
    server.refusals["large"] = 1
    url = f"{server.url('large', large)}?X-Amz-Signature=secret"
    short = base64.b64decode(
        userdata.encode("cloud-init", userdata.fetching("cloud-init", url, large), 1600)  # gzipped
    )
    with containers.boot(
        short, folder=tmp_path, release=debian, within=net, prepare=with_own_package
    ) as machine:
        machine.until(*HEALTHY)
        settle(machine)
        assert server.asked == ["large"] * 2
        assert machine.run("cat", "/etc/hello") == "h\u00e9llo"
        assert "etcd Version" in machine.run("cat", "/root/ran")  # installed before the user's commands
        order = machine.run("uniq", "/root/order").split()
        assert order == ["early", "late"]
        assert "install ok installed" in machine.run("dpkg-query", "--status", "hello-base")
        actual, expected = environment(machine), {**member.environment(), "ETCD_SNAPSHOT_COUNT": "777"}
        assert {name: actual.get(name) for name in expected} == expected
        assert "ETCD_DISCOVERY" not in actual
        before = machine.run("cat", "/var/lib/cloud/instance/cloud-config.txt")
        assert "hello-base" in before
        machine.run("sh", "-lc", "etcdctl put before reboot")
        machine.reboot()  # by then, a real URL has expired: it must not be needed
        machine.until(*HEALTHY)
        settle(machine)
        assert machine.run("sh", "-lc", "etcdctl get --print-value-only before") == "reboot\n"
        assert machine.run("cat", "/var/lib/cloud/instance/cloud-config.txt") == before
        assert server.asked == ["large"] * 2
        stored = machine.run("sh", "-c", "stat -Lc %a /var/lib/cloud/instance/etcd-resize")
        assert stored == "600\n"  # it may hold the user's secrets


@pytest.mark.ci
def test_etcd_has_its_data_on_a_volume_and_does_not_start_when_that_is_empty(
    net: Network, tmp_path: Path
) -> None:
    """A RAM disk replaces the volume. It belongs to root when it is new, and is empty after a reboot."""
    volume = b"#cloud-config\nmounts: [[tmpfs, /var/lib/etcd, tmpfs]]\n"
    with containers.boot(alone(spec(f"{net.prefix}.1.11"), volume), folder=tmp_path, within=net) as machine:
        machine.until(*HEALTHY)
        assert "tmpfs" in machine.run("findmnt", "--target", "/var/lib/etcd/default/member/wal")
        machine.run("sh", "-lc", "etcdctl put hello world")
        machine.reboot()
        wait_until(lambda: said(machine).gone, "it says that its data is gone", 60)
        assert "there is no data in /var/lib/etcd/default" in said(machine).words
        machine.run("sh", "-c", "! systemctl is-active etcd")


@pytest.mark.long
def test_a_large_document_with_another_checksum_is_not_used_and_says_so_in_one_line(
    net: Network, server: Server, tmp_path: Path
) -> None:
    large = render(spec(f"{net.prefix}.1.11"), LARGE)
    url = f"{server.url('large', large)}?X-Amz-Signature=secret"
    with containers.boot(fetching(url, "0" * 64), folder=tmp_path, within=net) as machine:
        settle(machine)
        log = (machine.upper / "var/log/cloud-init-output.log").read_text()
        (line,) = [line for line in log.splitlines() if "etcd-resize: " in line]
        digest = hashlib.sha256(large).hexdigest()
        told = f"its sha256 is {digest[:16]}..., wanted {'0' * 16}..."
        expected = f"cannot use the UserData from {url.partition('?')[0]}: {told}"
        assert line.endswith(expected)
        assert expected in machine.console.read_text()  # EC2 shows its last lines
        assert not (machine.upper / "etc/hello").exists()
        assert said(machine).state == SILENT
