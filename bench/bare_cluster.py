"""Run etcd members without a stack, each with the memory and the IOPS of a default member. This needs root."""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

from etcd_resize.etcd.tuning import build_raft_log_settings
from etcd_resize.model.formats.prometheus import find_samples
from playground.host import tools
from playground.host.waiting import wait_until
from playground.load.connections import Connections, NoResponseError

MEMORY_MIB, HEAP_MIB = 1600, 1295
"""The memory that the system of a t4g.small leaves to etcd and its page cache, and the agent's heap limit."""
IOPS = 3000
TIMEOUT_SECONDS = 240.0
CGROUP_ROOT = Path("/sys/fs/cgroup")

Variables = Mapping[str, str]


class ResourceLimits:
    """The control groups of one member, in cgroups version 1 or 2."""

    def __init__(self, name: str) -> None:
        self._is_version_1 = (CGROUP_ROOT / "memory").is_dir()
        if self._is_version_1:
            self.groups = [CGROUP_ROOT / "memory" / name, CGROUP_ROOT / "blkio" / name]
        else:
            (CGROUP_ROOT / "cgroup.subtree_control").write_text("+memory +io")
            self.groups = [CGROUP_ROOT / name]
        for group in self.groups:
            group.mkdir()
        limit_file = "memory.limit_in_bytes" if self._is_version_1 else "memory.max"
        (self.groups[0] / limit_file).write_text(str(MEMORY_MIB << 20))

    def throttle_disk(self, folder: Path) -> None:
        """Allow ``IOPS`` reads and as many writes per second on the disk that holds ``folder``."""
        number = folder.stat().st_dev
        device = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
        disk = ((device.parent if (device / "partition").exists() else device) / "dev").read_text().strip()
        if self._is_version_1:
            for direction in ("read", "write"):
                (self.groups[1] / f"blkio.throttle.{direction}_iops_device").write_text(f"{disk} {IOPS}")
        else:
            (self.groups[0] / "io.max").write_text(f"{disk} riops={IOPS} wiops={IOPS}")

    def close(self) -> None:
        """Remove the control groups, whose processes must have ended."""
        for group in self.groups:
            group.rmdir()


class BareMember:
    """One etcd process on the loopback interface."""

    def __init__(self, folder: Path, variables: Variables) -> None:
        with socket.create_server(("127.0.0.1", 0)) as client, socket.create_server(("127.0.0.1", 0)) as peer:
            self.url, self.peer_url = (f"http://127.0.0.1:{end.getsockname()[1]}" for end in (client, peer))
        self.name, self.folder, self.log = folder.name, folder, folder.with_suffix(".log")
        self.database = folder / "member/snap/db"
        self.limits = ResourceLimits(f"etcd-resize-{os.getpid()}-{self.name}")
        self._variables = variables
        self._cleanup = ExitStack()

    def restore_database(self, source: Path, initial_cluster: str) -> None:
        """Create the member's data directory from a database file."""
        etcdutl = tools.find_etcd(tools.DEFAULT_ETCD_VERSION).with_name("etcdutl")
        options = [f"--name={self.name}", f"--data-dir={self.folder}", f"--initial-cluster={initial_cluster}"]
        options += [f"--initial-advertise-peer-urls={self.peer_url}", "--skip-hash-check"]
        subprocess.run([etcdutl, "snapshot", "restore", source, *options], check=True, capture_output=True)
        # Pages that another process has cached would not count towards the member's memory.
        with self.database.open("rb") as database:
            os.fsync(database)
            os.posix_fadvise(database.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def start(self, initial_cluster: str, state: str = "existing") -> None:
        """Start etcd inside the member's control groups."""
        environment = {
            "ETCD_NAME": self.name,
            "ETCD_DATA_DIR": str(self.folder),
            "ETCD_LISTEN_CLIENT_URLS": self.url,
            "ETCD_ADVERTISE_CLIENT_URLS": self.url,
            "ETCD_LISTEN_PEER_URLS": self.peer_url,
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": self.peer_url,
            "ETCD_INITIAL_CLUSTER": initial_cluster,
            "ETCD_INITIAL_CLUSTER_STATE": state,
            "ETCD_STRICT_RECONFIG_CHECK": "false",  # Each change would have to wait for five seconds.
            "GOMEMLIMIT": f"{HEAP_MIB}MiB",
            **dict(build_raft_log_settings(tools.DEFAULT_ETCD_VERSION, "t4g.small", b"")),
            **self._variables,
        }
        script = 'for group; do echo $$ >"$group/cgroup.procs" || exit; done; exec "$0"'
        etcd = tools.find_etcd(tools.DEFAULT_ETCD_VERSION)
        with self.log.open("wb") as log:
            self._process = subprocess.Popen(
                ["/bin/sh", "-c", script, etcd, *self.limits.groups], env=environment, stderr=log
            )
        self._cleanup.callback(self._process.wait)
        self._cleanup.callback(self._process.kill)

    def stop(self) -> None:
        """Kill etcd if it runs."""
        self._cleanup.close()

    def close(self) -> None:
        """Stop etcd, and remove its control groups and its data."""
        self.stop()
        self.limits.close()
        shutil.rmtree(self.folder, ignore_errors=True)

    def run_etcdctl(self, *arguments: str) -> str:
        """Run etcdctl against this member, and return its output."""
        etcdctl = tools.find_etcd(tools.DEFAULT_ETCD_VERSION).with_name("etcdctl")
        options = [f"--endpoints={self.url}", f"--command-timeout={TIMEOUT_SECONDS}s"]
        return subprocess.check_output(
            [etcdctl, *options, *arguments], env={}, stderr=subprocess.PIPE, text=True
        )

    def read_id(self) -> str:
        """Return the member's ID in hexadecimal."""
        return self.run_etcdctl("endpoint", "status").split(", ")[1]

    def read_metric(self, name: str) -> float:
        """Return the value of one of etcd's metrics that has no labels."""
        with closing(HTTPConnection(self.url.removeprefix("http://"), timeout=TIMEOUT_SECONDS)) as connection:
            connection.request("GET", "/metrics")
            (sample,) = find_samples(connection.getresponse().read().decode(), name)
        return sample.value

    def count_bytes_read(self) -> int:
        """Return how many bytes etcd has read from the disk since its start."""
        statistics = Path(f"/proc/{self._process.pid}/io").read_text(encoding="ascii")
        return int(re.findall(r"read_bytes: (\d+)", statistics)[0])

    def wait_for_log(self, pattern: str) -> None:
        """Wait until a line in etcd's log matches a regular expression."""
        wait_until(lambda: re.search(pattern, self.log.read_text()), f"{self.log} has {pattern}")


class BareCluster:
    """A cluster whose first member is its leader. Create it with ``run_bare_cluster``."""

    def __init__(self, folder: Path) -> None:
        self.members: list[BareMember] = []
        self.connections = Connections()
        self._folder, self._created_members = folder, 0

    @property
    def leader(self) -> BareMember:
        """The member that leads the cluster."""
        return self.members[0]

    @property
    def initial_cluster(self) -> str:
        """The members' names and peer URLs, in the syntax of etcd's option."""
        return ",".join(f"{member.name}={member.peer_url}" for member in self.members)

    def create_member(self, variables: Variables) -> BareMember:
        """Append a member that has not started yet."""
        self._created_members += 1
        self.members.append(BareMember(self._folder / f"etcd-{self._created_members}", variables))
        return self.members[-1]

    def add_member(self, variables: Variables) -> None:
        """Add a voter, and wait until it serves."""
        member = self.create_member(variables)
        self.leader.run_etcdctl("member", "add", member.name, f"--peer-urls={member.peer_url}")
        member.start(self.initial_cluster)
        self.wait_until_serving()

    def remove_last_member(self) -> None:
        """Remove the last member from the cluster, and stop it."""
        self.leader.run_etcdctl("member", "remove", self.members[-1].read_id())
        self.members.pop().close()

    def rotate_leader(self) -> None:
        """Move the leadership to the second member. The former leader becomes the last member."""
        self.members.append(self.members.pop(0))
        self.wait_until_serving()

    def wait_until_serving(self) -> None:
        """Wait until every member accepts writes, and make the first member the leader."""
        wait_until(lambda: all(map(self._try_write, self.members)), "all members accept writes")
        for member in self.members[1:]:
            if member.read_metric("etcd_server_is_leader"):
                member.run_etcdctl("move-leader", self.leader.read_id())

    def compact_history(self) -> int:
        """Compact the whole history, wait until every member has finished, and return the revision."""
        revision = self.connections.read_revision(self.leader.url, TIMEOUT_SECONDS)
        self.leader.run_etcdctl("compact", str(revision))
        for member in self.members:
            member.wait_for_log(f'finished scheduled compaction","compact-revision":{revision},')
        return revision

    def close(self) -> None:
        """Stop all members, and remove their data."""
        self.connections.close()
        for member in self.members:
            member.close()

    def _try_write(self, member: BareMember) -> bool:
        try:
            self.connections.put(member.url, b"ready", b"", 1.0)
        except NoResponseError:
            return False
        return True


@contextmanager
def run_bare_cluster(
    folder: Path, member_variables: Sequence[Variables], database: Path | None = None
) -> Iterator[BareCluster]:
    """Run one member for each set of variables. The members start with a copy of ``database``, if there is one."""
    with closing(BareCluster(folder)) as cluster:
        for variables in member_variables:
            cluster.create_member(variables)
        for member in cluster.members:
            if database:
                member.restore_database(database, cluster.initial_cluster)
        for member in cluster.members:
            member.start(cluster.initial_cluster, "new")
        cluster.wait_until_serving()
        yield cluster
