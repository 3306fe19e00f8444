"""Boots instances with documents of the user, and says whether each becomes a member. Plays the function."""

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
from etcd_resize.instance.agent import Agent, to_join
from etcd_resize.instance.userdata import render
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import FAILED, READY, InstanceStatus, MemberSpec, Release
from playground.host import tools
from playground.host.waiting import wait_until
from playground.machines import archives, tree
from playground.machines.containers import REBOOTS, Container
from playground.machines.network import Network
from tests.support.etcd import program
from tests.support.events import TUNED

HEALTHY = "healthy"
ARCHIVE = "srv/etcd.tar.gz"
TIMEOUT = 180.0
AT_ONCE = 2
KEY = base64.b64encode(b"written before").decode()


class Instance:
    """An instance that becomes the only member of a new cluster. ``start`` its ``machine`` first.

    Its etcd is an archive, or with ``packaged`` Debian's package. ``document`` is that of the user.
    """

    def __init__(
        self,
        folder: Path,
        document: bytes,
        within: Network,
        host: int = 11,
        *,
        release: str = tree.DEFAULT,
        packaged: bool = False,
        prepare: Callable[[Path], None] = lambda _: None,
    ) -> None:
        packed = archives.pack(program(), tools.etcd_version(program()))
        source = Release(f"file:///{ARCHIVE}", (hashlib.sha256(packed.read_bytes()).hexdigest(),))
        self.identity = Identity("etcd", f"etcd-{host}", f"{within.prefix}.1.{host}")
        self.spec = MemberSpec(self.identity, "token", settings=TUNED, release=None if packaged else source)
        self.ordered = False

        def prepared(root: Path) -> None:
            shutil.copyfile(packed, root / ARCHIVE)
            prepare(root)

        self.machine = Container(
            folder,
            render("cloud-init", self.spec, document),
            base=tree.find(release),
            within=within,
            address=self.identity.address,
            instance=f"i-{host}",
            prepare=prepared,
        )

    @property
    def status(self) -> InstanceStatus:
        return Agent().ask([self.identity])[self.identity]

    def outcome(self) -> str:
        """HEALTHY when it is a member, or the sentence with which it refuses to become a member."""
        outcomes: list[str] = []

        def decided() -> bool:
            if self.machine.process and self.machine.process.poll() == REBOOTS:  # by a script
                self.machine.start()
            status = self.status
            if status.state == FAILED:
                outcomes.append(status.words)
            elif self.members() == [self.identity.name]:
                outcomes.append(HEALTHY)
            elif status.state == READY and not self.ordered:
                with suppress(Retryable):  # it checks once more
                    cluster = f"{self.identity.name}={self.identity.peer_url}"
                    Agent().order(self.identity, to_join(cluster, "new"))
                    self.ordered = True
            return bool(outcomes)

        wait_until(decided, f"{self.identity.name} is a member or has failed", TIMEOUT)
        return outcomes[0]

    def outcomes(self) -> tuple[str, str]:
        """The outcome of the first boot, and that after a reboot. A member must then have its data."""
        self.machine.start()
        first = self.outcome()
        if first == HEALTHY:
            self.ask("kv/put", key=KEY, value=KEY)
        self.machine.reboot()
        second = self.outcome()
        assert second != HEALTHY or first != HEALTHY or self.ask("kv/range", key=KEY)["count"] == "1"
        return first, second

    def members(self) -> list[str]:
        """The names of the members of its cluster; empty while its etcd does not answer."""
        with suppress(OSError):
            return [member.get("name", "") for member in self.ask("cluster/member/list")["members"]]
        return []

    def ask(self, path: str, **body: str) -> Any:
        """Call etcd's JSON gateway."""
        url = f"{self.identity.client_url}/v3/{path}"
        with urllib.request.urlopen(url, json.dumps(body).encode(), timeout=5) as answer:  # noqa: S310 - http
            return json.load(answer)


def of(
    documents: Mapping[str, bytes], folder: Path, within: Network, release: str
) -> dict[str, tuple[str, str]]:
    """Boot an instance for each document, some at once. Returns the outcomes by the documents' names."""

    def boot(host: int, name: str) -> tuple[str, str]:
        instance = Instance(folder / str(host), documents[name], within, host, release=release)
        try:
            return instance.outcomes()
        finally:
            instance.machine.remove()

    with ThreadPoolExecutor(AT_ONCE) as pool:
        return dict(zip(documents, pool.map(boot, range(11, 99), documents), strict=True))
