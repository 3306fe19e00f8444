"""Boot instances with users' documents, acting as the function, and report whether each becomes a member."""

from __future__ import annotations

import base64
import hashlib
import json
import shutil
import urllib.request
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

from etcd_resize.errors import Retryable
from etcd_resize.instance.agent import AgentClient, build_join_command
from etcd_resize.instance.reachability import close_error_response
from etcd_resize.instance.userdata import render
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import FAILED, READY, InstanceStatus
from etcd_resize.model.specs import MemberSpec, ReleaseArchive
from playground.host import tools
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.machines import archives, rootfs
from playground.machines.containers import REBOOT_EXIT_STATUS, Container
from playground.machines.network import Network
from tests.support.fakes.builders.events import DEFAULT_TUNING_VARIABLES
from tests.support.processes.etcd import require_etcd

HEALTHY = "healthy"
ARCHIVE_PATH = "srv/etcd.tar.gz"
TIMEOUT_SECONDS = 180.0
CONCURRENT_BOOTS = 2
ENCODED_KEY = base64.b64encode(b"written before").decode()


class SingleMemberInstance:
    """An instance that becomes the only member of a new cluster. Start its ``machine`` before using it.

    It installs etcd from an archive, or from Debian's package if ``packaged`` is true. ``document`` is the user's
    own UserData.
    """

    def __init__(
        self,
        folder: Path,
        document: bytes,
        within: Network,
        host: int = 11,
        *,
        release: str = rootfs.DEFAULT_RELEASE,
        packaged: bool = False,
        prepare: Callable[[Path], None] = lambda _: None,
    ) -> None:
        packed = archives.build_archive(require_etcd(), tools.query_etcd_version(require_etcd()))
        source = ReleaseArchive(f"file:///{ARCHIVE_PATH}", (hashlib.sha256(packed.read_bytes()).hexdigest(),))
        self.identity = Identity("etcd", f"etcd-{host}", f"{within.prefix}.1.{host}")
        self.spec = MemberSpec(
            self.identity, "token", settings=DEFAULT_TUNING_VARIABLES, release=None if packaged else source
        )
        self.join_command_sent = False

        def prepare_root(root: Path) -> None:
            shutil.copyfile(packed, root / ARCHIVE_PATH)
            prepare(root)

        self.machine = Container(
            folder,
            render("cloud-init", self.spec, document),
            base=rootfs.ensure_rootfs(release),
            machine_network=within,
            address=self.identity.address,
            instance=f"i-{host}",
            prepare=prepare_root,
        )

    @property
    def status(self) -> InstanceStatus:
        return AgentClient().get_statuses([self.identity])[self.identity]

    def wait_for_outcome(self) -> str:
        """Return HEALTHY once the instance is a member, or the error message with which it refuses to become one."""
        outcomes: list[str] = []

        def has_outcome() -> bool:
            # A script has requested a reboot.
            if self.machine.process and self.machine.process.poll() == REBOOT_EXIT_STATUS:
                self.machine.start()
            status = self.status
            if status.state == FAILED:
                outcomes.append(status.last_message)
            elif self.list_member_names() == [self.identity.name]:
                outcomes.append(HEALTHY)
            elif status.state == READY and not self.join_command_sent:
                # The instance runs its checks again, and may reject the command.
                with suppress(Retryable):
                    cluster = f"{self.identity.name}={self.identity.peer_url}"
                    AgentClient().send_command(self.identity, build_join_command(cluster, "new"))
                    self.join_command_sent = True
            return bool(outcomes)

        wait_until(
            has_outcome,
            f"{self.identity.name} is a member or has failed",
            TIMEOUT_SECONDS,
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )
        return outcomes[0]

    def boot_and_reboot(self) -> tuple[str, str]:
        """Return the outcomes of the first boot and of a reboot, and assert that a member keeps its data."""
        self.machine.start()
        first = self.wait_for_outcome()
        if first == HEALTHY:
            self.call_json_gateway("kv/put", key=ENCODED_KEY, value=ENCODED_KEY)
        self.machine.reboot()
        second = self.wait_for_outcome()
        assert (
            second != HEALTHY
            or first != HEALTHY
            or self.call_json_gateway("kv/range", key=ENCODED_KEY)["count"] == "1"
        )
        return first, second

    def list_member_names(self) -> list[str]:
        """Return the names of the cluster's members, or an empty list while etcd does not respond."""
        with suppress(OSError):
            return [
                member.get("name", "") for member in self.call_json_gateway("cluster/member/list")["members"]
            ]
        return []

    def call_json_gateway(self, path: str, **body: str) -> Any:
        """Call etcd's JSON gateway, and return the decoded response."""
        url = f"{self.identity.client_url}/v3/{path}"
        with (
            close_error_response(),
            urllib.request.urlopen(url, json.dumps(body).encode(), timeout=5) as response,  # noqa: S310 - http
        ):
            return json.load(response)


def collect_boot_outcomes(
    documents: Mapping[str, bytes], folder: Path, within: Network, release: str
) -> dict[str, tuple[str, str]]:
    """Boot an instance for each document, several at a time, and return the outcomes by document name."""

    def boot(host: int, name: str) -> tuple[str, str]:
        instance = SingleMemberInstance(folder / str(host), documents[name], within, host, release=release)
        try:
            return instance.boot_and_reboot()
        finally:
            instance.machine.kill_and_detach_from_network()

    with ThreadPoolExecutor(CONCURRENT_BOOTS) as pool:
        return dict(zip(documents, pool.map(boot, range(11, 99), documents), strict=True))
