"""Test the cloud-init dialect by booting container machines from its documents.

Debian 12 has cloud-init 22.4 and systemd 252. Debian 13 has cloud-init 25.1 and systemd 257.
"""

from __future__ import annotations

import base64
import gzip
import hashlib
import platform
import re
import subprocess
import threading
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from etcd_resize.errors import Retryable
from etcd_resize.instance import instance_files, mime, userdata
from etcd_resize.instance.agent import AgentClient, build_join_command
from etcd_resize.instance.cloud_init import render, render_fetcher
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import FAILED, INSTALLING, READY, UNREACHABLE, InstanceStatus
from etcd_resize.model.specs import MemberSpec, ReleaseArchive
from playground.host import tools
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.machines import containers, images, rootfs
from playground.machines.network import Network
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.machines.containers import render_single_member_user_data
from tests.support.machines.join_scenario import (
    RECOVERY_TOKEN,
    HostCluster,
    check_member_lifecycle,
    run_host_cluster,
)
from tests.support.machines.release_archive import build_release_archive
from tests.support.processes.etcd import require_etcd

pytestmark = [pytest.mark.long, pytest.mark.integration]

DEBIAN_RELEASES = ("bookworm", "trixie")
DPKG_STATUS_PATH = "var/lib/dpkg/status"
HEALTH_COMMAND = ("sh", "-lc", "etcdctl endpoint health")
"""The health check runs in a login shell, as it does for users, because the shell's profile sets the endpoint."""


def build_spec(address: str, **overrides: Any) -> MemberSpec:
    """Build the specification of a member without TLS."""
    return MemberSpec(Identity("etcd", "etcd-1", address), "token", **overrides)


def fetch_status(machine: containers.Container) -> InstanceStatus:
    """Return the status that the instance's agent reports to the function."""
    identity = build_spec(machine.address).identity
    return AgentClient().get_statuses([identity])[identity]


def try_join_command(identity: Identity) -> bool:
    """Send the command to join a new cluster, and return whether the instance accepted it.

    A slow instance may not accept the command at once, in which case the function retries.
    """
    with suppress(Retryable):
        AgentClient().send_command(
            identity, build_join_command(f"{identity.name}={identity.peer_url}", "new")
        )
        return True
    return False


@pytest.fixture(scope="module", autouse=True)
def _containers() -> None:
    if lacking := rootfs.describe_missing_requirement():
        pytest.skip(lacking)


@pytest.fixture(params=DEBIAN_RELEASES, scope="module")
def debian(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@dataclass
class FileServer:
    """A file server at the host's address in a network.

    ``refusals`` maps a path to the number of requests for it that fail before one succeeds.
    """

    address: str
    files: dict[str, bytes] = field(default_factory=dict)
    refusals: dict[str, int] = field(default_factory=dict)
    requested_paths: list[str] = field(default_factory=list)
    queries: set[str] = field(default_factory=set)

    def publish(self, path: str, content: bytes) -> str:
        """Serve the content at this path, and return the URL."""
        self.files[path] = content
        return f"http://{self.address}/{path}"

    def respond(self, handler: BaseHTTPRequestHandler) -> None:
        path, _, query = handler.path.strip("/").partition("?")
        self.requested_paths.append(path)
        self.queries.add(query)
        refused = self.refusals.get(path, 0) >= self.requested_paths.count(path)
        content = b"" if refused else self.files[path]
        handler.send_response(503 if refused else 200)
        handler.send_header("Content-Length", str(len(content)))
        handler.end_headers()
        handler.wfile.write(content)


@pytest.fixture
def server(net: Network) -> Iterator[FileServer]:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            created.respond(self)

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer((net.gateway_address, 0), Handler) as listening:
        created = FileServer(f"{net.gateway_address}:{listening.server_port}")
        thread = threading.Thread(target=listening.serve_forever)
        thread.start()
        try:
            yield created
        finally:
            listening.shutdown()
            thread.join()


def read_etcd_environment(machine: containers.Container) -> dict[str, str]:
    """Return the variables with which the machine's etcd was started."""
    pid = machine.run("systemctl", "show", "--property=MainPID", "--value", "etcd").strip()
    pairs = [text.partition("=") for text in machine.run("cat", f"/proc/{pid}/environ").split("\0")]
    return {name: value for name, _, value in pairs if name.startswith("ETCD_")}


def wait_for_cloud_init(machine: containers.Container) -> None:
    """Wait until cloud-init has finished. Ignore its exit status, because some steps fail in any container."""
    machine.run("cloud-init", "status", "--wait", check=False)


# --- A machine of each Debian release becomes a member ---


def simulate_interrupted_install(root: Path, base: Path) -> None:
    """Make dpkg believe that the power failed just before it had finished unpacking etcd-server."""
    packages = (base / "srv/apt/Packages").read_text(encoding="utf-8").split("\n\n")
    (etcd,) = (package for package in packages if package.startswith("Package: etcd-server\n"))
    previous = re.findall(r"^(?:Package|Version|Architecture|Maintainer|Description): .*", etcd, re.MULTILINE)
    status = (base / DPKG_STATUS_PATH).read_text(encoding="utf-8")
    (root / DPKG_STATUS_PATH).parent.mkdir(parents=True, exist_ok=True)
    dpkg_status = "\n".join([*previous, "Status: install reinstreq unpacked"])
    (root / DPKG_STATUS_PATH).write_text(f"{status.rstrip()}\n\n{dpkg_status}\n", encoding="utf-8")


@pytest.fixture
def joined(debian: str, net: Network, tmp_path: Path) -> Iterator[tuple[HostCluster, containers.Container]]:
    """Start a cluster, and boot a machine with the same etcd version from a gzipped document."""
    version = next(release.etcd_version for release in images.DEBIAN_RELEASES if release.codename == debian)

    with run_host_cluster(tmp_path / "cluster", net, version) as cluster:
        document = gzip.compress(render(cluster.spec, b""), mtime=0)
        with containers.boot_container(
            document,
            folder=tmp_path,
            release=debian,
            machine_network=net,
            prepare=lambda root: simulate_interrupted_install(root, rootfs.ensure_rootfs(debian)),
        ) as booted:
            yield cluster, booted


def test_instance_joins_despite_reboots_and_rejoins_after_its_removal(
    joined: tuple[HostCluster, containers.Container], tmp_path: Path
) -> None:
    # test_manual_changes.py runs the second block, which needs EC2.
    login_commands, _ = read_command_blocks("docs/incidents/manual-repair.md")["Log in to an instance"]
    cluster, machine = joined
    cluster.wait_for_status(lambda status: status.state == INSTALLING, "it installs")
    machine.run_until_success("test", "-e", "/usr/bin/etcd")
    machine.kill()  # The power fails while dpkg installs etcd.
    machine.start()
    check_member_lifecycle(cluster, machine, "etcd.service", "/var/lib/etcd/default")
    assert f"etcd Version: {cluster.read_status().version}\n" in machine.run("etcd", "--version")
    variables, expected = (
        read_etcd_environment(machine),
        cluster.spec.build_etcd_environment() | {"ETCD_INITIAL_CLUSTER_TOKEN": RECOVERY_TOKEN},
    )
    assert {name: variables.get(name) for name in expected} == expected
    assert set(variables) - set(expected) == {*instance_files.JOIN_VARIABLES, "ETCD_UNSUPPORTED_ARCH"}
    # etcd 3.4 starts on arm64 only with this variable, and ignores it on other architectures.
    names = {"x86_64": "x86-64", "aarch64": "arm64"}
    assert variables["ETCD_UNSUPPORTED_ARCH"] == names[platform.machine()]

    # A user needs to log in, but the instance has no SSH key.
    subprocess.run(["sh", "-euc", "\n".join(login_commands)], cwd=tmp_path, check=True)
    machine.stop()
    machine.set_user_data((tmp_path / "login.txt").read_bytes())
    # cloud-init reads EC2's metadata at every boot, but reads this machine's seed only once, so the cached seed
    # must be deleted. See check_instance_id in cloud-init's datasources.
    (machine.upper_dir / "var/lib/cloud/instances/i-0playground/obj.pkl").unlink()
    machine.start()
    machine.run_until_success("grep", "you@example.org", "/root/.ssh/authorized_keys")
    assert machine.run("stat", "-c", "%a", "/root/.ssh") == "700\n"
    machine.run_until_success(*HEALTH_COMMAND)


# --- Both the user's document and the stack's document take effect ---

USER_PACKAGE_CONTROL = """\
Package: hello-base
Version: 1
Architecture: all
Maintainer: nobody <nobody@example.org>
Description: a package of the user's
"""
BASE_USER_DATA = """\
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


def add_package_repository(root: Path) -> None:
    """Add an APT repository with one package to the machine."""
    repository = root / "srv/own"
    package = root / "srv/hello-base"
    (package / "DEBIAN").mkdir(parents=True)
    (package / "DEBIAN/control").write_text(USER_PACKAGE_CONTROL)
    repository.mkdir()
    built = repository / "hello-base_1_all.deb"
    subprocess.run(["dpkg-deb", "--build", str(package), str(built)], check=True, capture_output=True)
    content = built.read_bytes()
    (repository / "Packages").write_text(
        f"{USER_PACKAGE_CONTROL}Filename: ./{built.name}\nSize: {len(content)}\n"
        f"SHA256: {hashlib.sha256(content).hexdigest()}\n"
    )
    (root / "etc/apt/sources.list.d/own.list").write_text("deb [trusted=yes] file:/srv/own ./\n")


PER_BOOT_SCRIPT = b"""\
#!/bin/sh
{ etcdctl version && systemctl is-enabled etcd-talk.socket etcd-prepare.service; } >>/root/seen
case $(grep -c etcdctl /root/seen) in
1) reboot && sleep 60 ;;
2) touch /root/cut && sleep 60 ;;
*) until [ -e /root/go ]; do sleep 0.1; done && mount -t tmpfs tmpfs /var/lib/etcd ;;
esac
"""


def test_etcd_is_installed_before_user_scripts_and_starts_after_them(
    debian: str, net: Network, tmp_path: Path
) -> None:
    """The script first reboots the machine, then is interrupted by a power failure, and finally mounts a volume."""
    member = build_spec(f"{net.prefix}.1.11")
    script = mime.build_multipart(mime.build_mime_part("text/x-shellscript-per-boot", PER_BOOT_SCRIPT))
    clocks = {"etc/chrony/chrony.conf": "pool x\n", "etc/ntpsec/ntp.conf": "pool x"}

    def write_ntp_configuration(root: Path) -> None:
        for path, text in clocks.items():
            (root / path).parent.mkdir()
            (root / path).write_text(text)

    with containers.boot_container(
        render(member, script),
        folder=tmp_path,
        release=debian,
        machine_network=net,
        prepare=write_ntp_configuration,
    ) as machine:
        assert machine.process
        assert machine.process.wait(60) == containers.REBOOT_EXIT_STATUS
        machine.start()
        machine.run_until_success("test", "-e", "/root/cut")
        machine.kill()
        machine.start()
        wait_until(
            lambda: "running the scripts" in fetch_status(machine).not_ready_reason,
            "it runs the script",
            60,
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )
        machine.run("touch", "/root/go")
        wait_until(
            lambda: fetch_status(machine).state == READY,
            "it is ready",
            60,
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )
        observed = machine.run("cat", "/root/seen")
        assert (observed.count("etcdctl version"), observed.count("enabled")) == (3, 6)
        wait_until(lambda: try_join_command(member.identity), "the instance accepts the command", 60)
        machine.run_until_success(*HEALTH_COMMAND)
        assert "tmpfs" in machine.run("findmnt", "--target", "/var/lib/etcd/default/member/wal")
        for path in (*clocks, "etc/systemd/timesyncd.conf"):
            assert machine.run("cat", f"/{path}").count("169.254.169.123") == 1


# --- Installing an etcd release ---


PRESIGNED_QUERY = (
    f"X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Security-Token={'IQoJ%2F%2BwEa%25n%3D' * 100}&response=a%20b"
)
"""The query string of a presigned S3 URL. No program on the way may interpret its special characters."""


def test_release_download_is_retried_verified_installed_and_survives_a_reboot(
    debian: str, net: Network, server: FileServer, tmp_path: Path
) -> None:
    tarball = build_release_archive(tmp_path)
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
    server.refusals[architecture] = 1
    url = server.publish(architecture, tarball).removesuffix(architecture)
    release = ReleaseArchive(
        f"{url}{{arch}}?{PRESIGNED_QUERY}", ("0" * 64, hashlib.sha256(tarball).hexdigest())
    )
    member = build_spec(f"{net.prefix}.1.11", release=release)
    with containers.boot_container(
        render_single_member_user_data(member), folder=tmp_path, release=debian, machine_network=net
    ) as machine:
        machine.run_until_success(*HEALTH_COMMAND)
        wait_for_cloud_init(machine)
        assert (server.requested_paths, server.queries) == ([architecture] * 2, {PRESIGNED_QUERY})
        variables = read_etcd_environment(machine)
        assert {
            name: variables.get(name) for name in member.build_etcd_environment()
        } == member.build_etcd_environment()
        assert tools.query_etcd_version(require_etcd()) in machine.run("/usr/local/bin/etcd", "--version")
        assert machine.run("stat", "-c", "%U %a", "/var/lib/etcd/default") == "etcd 700\n"
        assert not (machine.upper_dir / "usr/bin/etcd").exists()
        machine.run("sh", "-lc", "etcdctl put before reboot")
        machine.reboot()
        machine.run_until_success(*HEALTH_COMMAND)
        assert machine.run("sh", "-lc", "etcdctl get --print-value-only before") == "reboot\n"
        assert server.requested_paths == [architecture] * 2


def test_release_with_a_wrong_checksum_is_reported_and_not_unpacked(
    net: Network, server: FileServer, tmp_path: Path
) -> None:
    url = f"{server.publish('etcd.tar.gz', build_release_archive(tmp_path))}?signature=secret"
    member = build_spec(f"{net.prefix}.1.11", release=ReleaseArchive(url, ("0" * 64,)))
    with containers.boot_container(render(member, b""), folder=tmp_path, machine_network=net) as machine:
        wait_until(
            lambda: fetch_status(machine).state == FAILED,
            "it has failed",
            60,
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )
        digest = hashlib.sha256(server.files["etcd.tar.gz"]).hexdigest()
        expected = f"{url.partition('?')[0]}: its sha256 is {digest[:16]}..., wanted {'0' * 16}..."
        assert fetch_status(machine).last_message == expected
        assert list((machine.upper_dir / "usr/local/bin").iterdir()) == []


# --- A document that does not fit into the UserData is fetched ---

LARGE_DOCUMENT = mime.build_multipart(
    mime.build_mime_part(
        "text/cloud-config",
        f"{BASE_USER_DATA}# {base64.b64encode(bytes(range(256)) * 60).decode()}\n".encode(),
    ),
    mime.build_mime_part("text/cloud-boothook", b"#cloud-boothook\n#!/bin/sh\necho early >>/root/order\n"),
    mime.build_mime_part("text/x-shellscript", b"#!/bin/sh\necho late >>/root/order\n"),
)
"""A document that exceeds EC2's limit for UserData."""


def test_large_document_is_fetched_verified_and_applied_like_an_inline_one(
    debian: str, net: Network, server: FileServer, tmp_path: Path
) -> None:
    member = build_spec(f"{net.prefix}.1.11")
    large = render_single_member_user_data(member, LARGE_DOCUMENT)
    assert len(large) > userdata.MAX_USER_DATA_BYTES
    server.refusals["large"] = 1
    url = f"{server.publish('large', large)}?X-Amz-Signature=secret"
    short = base64.b64decode(
        userdata.encode("cloud-init", userdata.render_fetcher("cloud-init", url, large), 1600)  # gzipped
    )
    with containers.boot_container(
        short, folder=tmp_path, release=debian, machine_network=net, prepare=add_package_repository
    ) as machine:
        machine.run_until_success(*HEALTH_COMMAND)
        wait_for_cloud_init(machine)
        assert server.requested_paths == ["large"] * 2
        assert machine.run("cat", "/etc/hello") == "h\u00e9llo"
        assert "etcd Version" in machine.run("cat", "/root/ran")  # etcd is installed before runcmd.
        order = machine.run("uniq", "/root/order").split()
        assert order == ["early", "late"]
        assert "install ok installed" in machine.run("dpkg-query", "--status", "hello-base")
        actual, expected = (
            read_etcd_environment(machine),
            {**member.build_etcd_environment(), "ETCD_SNAPSHOT_COUNT": "777"},
        )
        assert {name: actual.get(name) for name in expected} == expected
        assert "ETCD_DISCOVERY" not in actual
        before = machine.run("cat", "/var/lib/cloud/instance/cloud-config.txt")
        assert "hello-base" in before
        machine.run("sh", "-lc", "etcdctl put before reboot")
        machine.reboot()  # A real URL has expired by now, so the reboot must not need it.
        machine.run_until_success(*HEALTH_COMMAND)
        wait_for_cloud_init(machine)
        assert machine.run("sh", "-lc", "etcdctl get --print-value-only before") == "reboot\n"
        assert machine.run("cat", "/var/lib/cloud/instance/cloud-config.txt") == before
        assert server.requested_paths == ["large"] * 2
        stored = machine.run("sh", "-c", "stat -Lc %a /var/lib/cloud/instance/etcd-resize")
        assert stored == "600\n"  # The file may contain the user's secrets.


def test_etcd_uses_a_data_volume_and_does_not_start_if_the_volume_is_emptied(
    net: Network, tmp_path: Path
) -> None:
    """A RAM disk stands in for the volume. It belongs to root when it is new, and it is empty after a reboot."""
    volume = b"#cloud-config\nmounts: [[tmpfs, /var/lib/etcd, tmpfs]]\n"
    with containers.boot_container(
        render_single_member_user_data(build_spec(f"{net.prefix}.1.11"), volume),
        folder=tmp_path,
        machine_network=net,
    ) as machine:
        machine.run_until_success(*HEALTH_COMMAND)
        assert "tmpfs" in machine.run("findmnt", "--target", "/var/lib/etcd/default/member/wal")
        machine.run("sh", "-lc", "etcdctl put hello world")
        machine.reboot()
        wait_until(
            lambda: fetch_status(machine).data_lost,
            "it says that its data is gone",
            60,
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )
        assert "there is no data in /var/lib/etcd/default" in fetch_status(machine).last_message
        machine.run("sh", "-c", "! systemctl is-active etcd")


VOLUME_SCRIPT = b"""\
#cloud-boothook
#!/bin/sh
! grep -qs ^/volume /etc/fstab || exit 0
mkdir -p /volume /var/lib/etcd
echo '/volume /var/lib/etcd ext4 bind,nofail 0 0' >>/etc/fstab
systemctl daemon-reload && mount /var/lib/etcd
"""


def test_etcd_starts_when_its_volume_is_back_after_a_failed_mount_unless_a_recovery_has_stopped_it(
    net: Network, tmp_path: Path
) -> None:
    """A bind mount stands in for the volume. It fails while its source is a file."""
    with containers.boot_container(
        render_single_member_user_data(build_spec(f"{net.prefix}.1.11"), VOLUME_SCRIPT),
        folder=tmp_path,
        machine_network=net,
    ) as machine:
        machine.run_until_success(*HEALTH_COMMAND)
        machine.run("sh", "-lc", "etcdctl put hello world")
        # An outdated copy of the data stays below the mount point.
        machine.run("sh", "-ec", "systemctl stop etcd; umount /var/lib/etcd; cp -a /volume/. /var/lib/etcd")
        machine.run("sh", "-ec", "mv /volume /away; touch /volume")
        machine.reboot()
        machine.run_until_success("systemctl", "is-failed", "var-lib-etcd.mount")
        wait_for_cloud_init(machine)
        assert fetch_status(machine).unit_state == "inactive"
        machine.run("sh", "-ec", "rm /volume; mv /away /volume; mount /var/lib/etcd")
        machine.run_until_success(*HEALTH_COMMAND)
        assert machine.run("sh", "-lc", "etcdctl get --print-value-only hello") == "world\n"

        machine.run("sh", "-ec", "cd /etc/etcd-resize; sh commands/stop.sh")
        machine.run("sh", "-ec", "systemctl restart var-lib-etcd.mount; systemctl start etcd-volume")
        machine.run_until_success("sh", "-c", "! systemctl list-jobs | grep etcd")
        status = fetch_status(machine)
        assert (status.stopped, status.unit_state) == (True, "inactive")


def test_large_document_with_a_wrong_checksum_is_rejected_in_one_log_line(
    net: Network, server: FileServer, tmp_path: Path
) -> None:
    large = render(build_spec(f"{net.prefix}.1.11"), LARGE_DOCUMENT)
    url = f"{server.publish('large', large)}?X-Amz-Signature=secret"
    with containers.boot_container(
        render_fetcher(url, "0" * 64), folder=tmp_path, machine_network=net
    ) as machine:
        wait_for_cloud_init(machine)
        log = (machine.upper_dir / "var/log/cloud-init-output.log").read_text()
        (line,) = [line for line in log.splitlines() if "etcd-resize: " in line]
        digest = hashlib.sha256(large).hexdigest()
        reason = f"its sha256 is {digest[:16]}..., wanted {'0' * 16}..."
        expected = f"cannot use the UserData from {url.partition('?')[0]}: {reason}"
        assert line.endswith(expected)
        assert expected in machine.console_log.read_text()  # EC2 shows the console's last lines.
        assert not (machine.upper_dir / "etc/hello").exists()
        assert fetch_status(machine).state == UNREACHABLE
