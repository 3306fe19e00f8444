"""Test the coreos-cloudinit dialect: its download script, and CoreOS-like machines that run real etcd.

No CoreOS image is available here. The machines run Debian 13 with its real systemd, and CoreOS's ``etcd2.service``
with a real etcd. coreos-cloudinit runs at every boot. The tests use the program on the PATH if there is one.
Otherwise they use ``tests/support/machines/coreos.py``, because no package provides the program.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import stat
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_resize.instance import userdata
from etcd_resize.instance.coreos_cloudinit import FETCHED_SCRIPT_PATH, RESTORE_DROP_IN_PATH, render_fetcher
from etcd_resize.model.instance_status import FAILED
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.machines import containers, network, rootfs
from tests.support.fakes.builders.events import DEFAULT_TUNING_VARIABLES
from tests.support.machines import coreos, join_scenario
from tests.support.machines.coreos_boot import (
    ETCD_UID,
    ETCD_VERSION,
    DocumentServer,
    install_coreos_files,
)
from tests.support.machines.coreos_documents import ORIGINAL_USER_DATA, render_coreos_script

pytestmark = pytest.mark.integration

ETCD_UNIT = "etcd2.service"
SELF_COPYING_SCRIPT = b'cp "$0" got\n'

# --- the script that fetches a document ----------------------------------------------------------------


@pytest.fixture
def serve() -> Iterator[Callable[[bytes, int], DocumentServer]]:
    if not shutil.which("curl"):
        pytest.skip("the script that fetches needs curl")
    started: list[DocumentServer] = []

    def start(body: bytes, refusals: int) -> DocumentServer:
        started.append(DocumentServer(body, refusals))
        return started[-1]

    yield start
    for server in started:
        server.stop()


def run_download_script(server: DocumentServer, sha256: str, folder: Path) -> tuple[int, str]:
    """Run the download script with real bash, curl and sha256sum, and return its exit status and stderr."""
    programs = folder / "bin"
    programs.mkdir(exist_ok=True)
    (programs / "sleep").write_text(f'#!/bin/sh\necho "$1" >> {folder}/slept\n')
    (programs / "sleep").chmod(0o755)
    script = render_fetcher(server.url, sha256).replace(
        FETCHED_SCRIPT_PATH.encode(), bytes(get_cache_path(folder))
    )
    assert script.startswith(b"#!/bin/bash\n")
    process = subprocess.run(
        ["/bin/bash", "-c", script],
        env={"PATH": f"{programs}:/usr/bin:/bin", "HOME": "/wrong"},
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    return process.returncode, process.stderr


def get_cache_path(folder: Path) -> Path:
    return folder / "kept/user-data"


def test_the_script_fetches_the_document_and_runs_it(
    serve: Callable[[bytes, int], DocumentServer], tmp_path: Path
) -> None:
    document = SELF_COPYING_SCRIPT
    server = serve(document, 3)
    sha256 = hashlib.sha256(document).hexdigest()
    assert run_download_script(server, sha256, tmp_path)[0] == 0
    assert (tmp_path / "got").read_bytes() == document
    assert (tmp_path / "slept").read_text() == "5\n5\n5\n"
    assert server.request_count == 4
    assert stat.S_IMODE(get_cache_path(tmp_path).stat().st_mode) == 0o600


def test_script_reuses_the_cached_document_unless_it_is_damaged(
    serve: Callable[[bytes, int], DocumentServer], tmp_path: Path
) -> None:
    document = SELF_COPYING_SCRIPT
    server = serve(document, 0)
    sha256 = hashlib.sha256(document).hexdigest()
    assert run_download_script(server, sha256, tmp_path)[0] == 0
    (tmp_path / "got").unlink()
    assert run_download_script(server, sha256, tmp_path)[0] == 0
    assert (tmp_path / "got").read_bytes() == document
    assert server.request_count == 1

    get_cache_path(tmp_path).write_bytes(b"#cloud-config\nhostname: half")
    assert run_download_script(server, sha256, tmp_path)[0] == 0
    assert (tmp_path / "got").read_bytes() == document
    assert server.request_count == 2


def test_script_rejects_a_document_with_a_wrong_checksum(
    serve: Callable[[bytes, int], DocumentServer], tmp_path: Path
) -> None:
    server = serve(SELF_COPYING_SCRIPT, 0)
    status, log = run_download_script(server, hashlib.sha256(render_coreos_script()).hexdigest(), tmp_path)
    assert (status, log) == (1, "what was fetched has another sha256\n")
    assert not (tmp_path / "got").exists()
    assert server.request_count == 1


def test_the_script_gives_up_after_ten_minutes(
    serve: Callable[[bytes, int], DocumentServer], tmp_path: Path
) -> None:
    server = serve(b"", 1_000)
    status, log = run_download_script(server, "0" * 64, tmp_path)
    assert status == 1
    assert "503" in log
    assert not (tmp_path / "got").exists()
    assert sum(map(int, (tmp_path / "slept").read_text().split())) == 119 * 5


# --- machines ------------------------------------------------------------------------------------------


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[join_scenario.HostCluster]:
    if lacking := rootfs.describe_missing_requirement():
        pytest.skip(lacking)
    with (
        network.create_temporary_network(tmp_path) as within,
        join_scenario.run_host_cluster(tmp_path / "cluster", within, ETCD_VERSION) as created,
    ):
        yield created


@contextmanager
def boot_machine(
    cluster: join_scenario.HostCluster,
    document: bytes,
    folder: Path,
    add_files: Callable[[Path, str], None] = lambda _root, _address: None,
) -> Iterator[containers.Container]:
    """Boot a machine with this document. ``add_files`` is called first and can add files to the machine."""
    address = cluster.identity.address

    def prepare(root: Path) -> None:
        install_coreos_files(root, rootfs.ensure_rootfs(), document, address)
        add_files(root, address)

    user_data = b"#cloud-config\n{}\n"
    with containers.boot_container(
        user_data, folder=folder, machine_network=cluster.within, prepare=prepare
    ) as machine:
        yield machine


CONFLICTING_DOCUMENT = ORIGINAL_USER_DATA.replace(
    b"etcd2.service\n",
    b"""etcd2.service
      drop-ins:
        - name: 50-mine.conf
          content: |
            [Service]
            Environment=ETCD_NAME=%%H ETCD_DISCOVERY_SRV=shop.example ETCD_PROXY=on
            Environment=ETCD_INITIAL_CLUSTER=a=http://192.0.2.1:2380 ETCD_INITIAL_CLUSTER_STATE=new
            %b
            Environment=ETCD_DATA_DIR=/var/lib/etcd2/own ETCD_LOG_OUTPUTS=/tmp/etcd.log
      command: start
    - name: flanneld.service
      content: |
        [Service]
        Type=oneshot
        ExecStart=/bin/bash -lc "until NO_PROXY=* etcdctl endpoint health; do sleep 1; done"
"""
    % join_scenario.INTERFERING_ENVIRONMENT.encode(),
    1,
)
"""A user's document with variables that would configure a different member, and a unit that waits for etcd."""
DATA_DIR = "/var/lib/etcd2/own"


def add_legacy_files(root: Path, address: str) -> None:
    """Add the files of an instance that was launched in 2016: a drop-in, and data from its time as a proxy.

    The drop-in in ``/etc`` has the same name as the one from coreos-cloudinit, so systemd ignores the latter. etcd
    does not accept both discovery and an initial cluster.
    """
    folder = root / f"etc/systemd/system/{ETCD_UNIT}.d"
    folder.mkdir(parents=True)
    (folder / "20-cloudinit.conf").write_text(
        coreos.render_etcd2_drop_in(
            {
                "advertise_client_urls": f"https://{address}:2379",
                "discovery": "https://discovery.etcd.io/3e86b59982e49066c5d813af1c2e2579",
                "initial_advertise_peer_urls": f"https://{address}:2380",
                "listen_client_urls": "https://0.0.0.0:2379,https://0.0.0.0:4001",
                "listen_peer_urls": f"https://{address}:2380",
            }
        )
    )
    proxy = root / DATA_DIR[1:] / "proxy"
    proxy.mkdir(parents=True)
    (proxy / "cluster").write_text('{"PeerURLs":["http://192.0.2.1:2380"]}')
    for path in (proxy.parent, proxy, proxy / "cluster"):
        os.chown(path, ETCD_UID, ETCD_UID)


@pytest.mark.long
def test_legacy_machine_joins_despite_reboots_and_rejoins_after_its_removal(
    cluster: join_scenario.HostCluster, tmp_path: Path
) -> None:
    document = userdata.render("coreos-cloudinit", cluster.spec, CONFLICTING_DOCUMENT)
    server = DocumentServer(document, refusals=1, address=cluster.within.gateway_address)
    try:
        with boot_machine(
            cluster,
            userdata.render_fetcher("coreos-cloudinit", server.url, document),
            tmp_path,
            add_legacy_files,
        ) as machine:
            join_scenario.check_member_lifecycle(cluster, machine, ETCD_UNIT, DATA_DIR)
            assert server.request_count == 2, "it fetches its script once, and boots from it ever after"
            assert machine.run("ls", DATA_DIR).split() == ["member"]
            machine.run_until_success("test", "!", "-e", RESTORE_DROP_IN_PATH)
            machine.run_until_success("systemctl", "is-active", "fleet.service")
            machine.run("systemctl", "restart", ETCD_UNIT)  # The restore drop-in is gone by now.
            machine.run_until_success("sh", "-lc", "etcdctl endpoint health")
    finally:
        server.stop()


HARMFUL_DOCUMENT = b"""\
#cloud-config
coreos:
  etcd2: {force-new-cluster: true, election-timeout: 5000}
  units:
    - name: etcd2.service
      drop-ins:
        - name: 40-mine.conf
          content: |
            [Service]
            Environment=ETCD_MAX_LEARNERS=2
            EnvironmentFile=/etc/mine.env
            ExecStart=
            ExecStart=/usr/bin/etcd2 --wal-dir=/fast/wal
    - name: other.service
      command: start
      content: |
        [Service]
        Type=notify
        ExecStart=/usr/bin/etcd2 --data-dir=/tmp/other --listen-client-urls=http://$private_ipv4:2379 \\
          --advertise-client-urls=http://$private_ipv4:2379
write_files:
  - {path: /etc/mine.env, content: ETCD_CONFIG_FILE=/etc/mine.yaml}
"""


@pytest.mark.long
def test_machine_reports_every_setting_that_would_harm_its_member(
    cluster: join_scenario.HostCluster, tmp_path: Path
) -> None:
    document = userdata.render(
        "coreos-cloudinit", replace(cluster.spec, settings=DEFAULT_TUNING_VARIABLES), HARMFUL_DOCUMENT
    )
    with boot_machine(cluster, document, tmp_path):
        wait_until(
            lambda: cluster.read_status().state == FAILED,
            "it refuses",
            join_scenario.TIMEOUT_SECONDS,
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )
        words = cluster.read_status().last_message
    for problem in (
        *("sets ETCD_FORCE_NEW_CLUSTER", "sets --wal-dir", "sets ETCD_MAX_LEARNERS", "sets ETCD_CONFIG_FILE"),
        *("use its parameter ElectionMilliseconds", "other.service uses port 2379"),
    ):
        assert problem in words
