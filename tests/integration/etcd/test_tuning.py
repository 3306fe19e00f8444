"""Test real etcd with the settings that the stack gives its members."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from queue import SimpleQueue

import pytest
from etcd3.exceptions import Etcd3Exception
from grpc import RpcError

from etcd_resize.etcd.client import create_client
from etcd_resize.etcd.options import build_option_variables, parse_etcd_options
from etcd_resize.etcd.releases import build_corruption_check_settings
from etcd_resize.etcd.tuning import (
    CATCH_UP_ENTRIES,
    build_hash_check_interval_settings,
    build_raft_log_settings,
    build_settings_for_many_clients,
)
from etcd_resize.model.formats.text import format_hash_comparison_command
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import MemberSpec
from playground.host import tools
from playground.host.waiting import wait_until
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.machines.memory_limit import create_memory_cgroup
from tests.support.processes.etcd import (
    EtcdProcess,
    build_etcd_environment,
    read_cluster_view,
    require_etcd,
    run_script,
    wait_for_healthy_cluster,
)

from etcd3 import etcdrpc  # isort: skip # etcd_resize makes it loadable

pytestmark = [pytest.mark.long, pytest.mark.integration]

# Test that real etcd survives large values with the memory of a small instance.
#
# Its log must still be long enough to cover a downtime of ten seconds.


SCALE_DIVISOR = 4
"""The values and the memory are smaller than on a t4g.small by this factor. The log settings are not scaled."""
MEMORY_MIB, HEAP_MIB = 1550 // SCALE_DIVISOR, 1295 // SCALE_DIVISOR
"""The memory that the system leaves to etcd, and the heap limit that the agent sets."""
LARGE_VALUE = os.urandom(500_000 // SCALE_DIVISOR)
QUOTA_BYTES = 3000 * len(LARGE_VALUE)
"""A quota that is large enough for the whole log that etcd keeps."""


class TunedCluster:
    """Members with the settings that the stack gives them. Clients write to the ``leader``."""

    def __init__(
        self,
        etcd: Path,
        folder: Path,
        addresses: list[str],
        size: int,
        extra_settings: tuple[tuple[str, str], ...] = (),
    ) -> None:
        identities = [Identity("etcd", f"m{number}", addresses[number]) for number in range(size)]
        settings = (
            *build_raft_log_settings(tools.query_etcd_version(etcd), "t4g.small", b""),
            ("ETCD_QUOTA_BACKEND_BYTES", str(QUOTA_BYTES)),
            ("GOMEMLIMIT", f"{HEAP_MIB}MiB"),
            *extra_settings,
        )
        urls = {member.name: member.peer_url for member in identities}
        self.urls = [member.client_url for member in identities]
        self.members = [
            EtcdProcess(
                etcd, folder, build_etcd_environment(MemberSpec(member, "t", settings=settings), urls)
            )
            for member in identities
        ]
        leader = wait_for_healthy_cluster(self.urls, size).leader
        assert leader
        self.leader = next(member for member in self.members if member.client_url in leader.client_urls)

    def write_until_refused(self, max_writes: int, value: bytes, clients: int) -> int:
        """Write at full speed until etcd refuses or the limit is reached, and return the number of writes."""

        def run_writer(_: int) -> int:
            with ExitStack() as cleanup:
                connection = create_client(self.leader.client_url, None, timeout=20)
                cleanup.callback(connection.close)
                for number in range(max_writes // clients):
                    try:
                        connection.put("key", value)
                    except (Etcd3Exception, RpcError):
                        return number
            return max_writes // clients

        with ThreadPoolExecutor(clients) as threads:
            return sum(threads.map(run_writer, range(clients)))


def test_etcd_survives_large_values_until_its_quota_is_full(
    each_etcd: Path, tmp_path: Path, addresses: list[str]
) -> None:
    with create_memory_cgroup(MEMORY_MIB) as processes:
        cluster = TunedCluster(each_etcd, tmp_path, addresses, 1)
        (member,) = cluster.members
        try:
            processes.write_text(str(member.process.pid))
            written = cluster.write_until_refused(4000, LARGE_VALUE, clients=4)
            assert member.is_running, f"killed after {written} writes"
            assert written > CATCH_UP_ENTRIES
            member.kill()
            member.start()
            processes.write_text(str(member.process.pid))
            wait_for_healthy_cluster(cluster.urls, 1)
        finally:
            member.kill()


def test_a_member_that_was_down_for_ten_seconds_catches_up_from_the_log(
    each_etcd: Path, tmp_path: Path, addresses: list[str]
) -> None:
    cluster = TunedCluster(each_etcd, tmp_path, addresses, 3)
    try:
        away = next(member for member in cluster.members if member != cluster.leader)
        away.kill()
        assert cluster.write_until_refused(10 * 200, b"small", clients=20) == 10 * 200
        away.start()
        wait_for_healthy_cluster(cluster.urls, 3)
        assert "applied snapshot" not in (tmp_path / f"{away.name}.log").read_text()
    finally:
        for member in cluster.members:
            member.kill()


# Test that each etcd with the stack's settings sends the current revision to idle watches, as Kubernetes needs.


def test_each_etcd_reports_progress_within_seconds(addresses: list[str], tmp_path: Path) -> None:
    """The stack does not know the version of a distribution's etcd, which is 3.6 or older."""
    known = [(version, version) for version in ("3.4.23", *tools.SUPPORTED_ETCD_VERSIONS)]
    with ExitStack() as cleanup:
        watches = []
        for address, (version, configured_version) in zip(
            addresses, [*known, (tools.DEFAULT_ETCD_VERSION, "")], strict=False
        ):
            member = Identity("etcd", "m", address)
            spec = MemberSpec(member, "t", settings=build_settings_for_many_clients(configured_version, b""))
            etcd = EtcdProcess(
                require_etcd(version),
                tmp_path / address,
                build_etcd_environment(spec, {"m": member.peer_url}),
            )
            cleanup.callback(etcd.kill)
            wait_for_healthy_cluster([member.client_url], 1)
            connection = cleanup.enter_context(create_client(member.client_url, None, timeout=10))
            revision = connection.put("other", "key").header.revision
            requests = SimpleQueue[object]()
            cleanup.callback(requests.put, None)
            create = etcdrpc.WatchCreateRequest(key=b"idle", progress_notify=True)
            requests.put(etcdrpc.WatchRequest(create_request=create))
            watches.append(
                (etcdrpc.WatchStub(connection.channel).Watch(iter(requests.get, None), 60), revision)
            )
        for watch, revision in watches:
            created, progress = next(watch), next(watch)
            assert (created.created, progress.header.revision, [*progress.events]) == (True, revision, [])


# Test that each etcd accepts the settings of the hash check, and that the check finds a corrupt member.


def build_hash_check_settings(version: str, user_config: bytes = b"") -> tuple[tuple[str, str], ...]:
    return (
        *build_corruption_check_settings(version, user_config),
        *build_hash_check_interval_settings(version, user_config),
    )


@pytest.mark.parametrize(
    ("version", "configured_version"),
    [
        *((version, version) for version in tools.SUPPORTED_ETCD_VERSIONS),
        *((version, "") for version in ("3.4.23", "3.5.16", tools.DEFAULT_ETCD_VERSION)),
    ],
)
def test_each_etcd_starts_with_the_interval_of_the_hash_check(
    version: str, configured_version: str, addresses: list[str], tmp_path: Path
) -> None:
    member = Identity("etcd", "m", addresses[0])
    spec = MemberSpec(member, "t", settings=build_hash_check_settings(configured_version))
    etcd = EtcdProcess(require_etcd(version), tmp_path, build_etcd_environment(spec, {"m": member.peer_url}))
    try:
        wait_for_healthy_cluster([member.client_url], 1)
    finally:
        etcd.kill()
    has_interval = '"compact-check-time-interval":"12m0s"' in (tmp_path / "m.log").read_text()
    assert has_interval == (version != "3.4.23")


def remove_corrupt_member_as_documented(etcd: Path, urls: list[str]) -> None:
    blocks = read_command_blocks("docs/incidents/corrupt-data.md")["Compare the hashes"]
    # These members have no stack. test_etcdctl.py runs the same commands through the proxy function.
    comparison, removal = ([line.removeprefix("etcd-resize ") for line in block] for block in blocks)
    hash_lines, member_lines = (
        run_script(command, etcd.parent, ",".join(urls)).splitlines() for command in comparison
    )
    assert run_script(format_hash_comparison_command(urls), etcd.parent, urls[0]).splitlines() == hash_lines
    hashes = dict(line.split(", ")[:2] for line in hash_lines)
    (odd_url,) = (url for url in urls if [*hashes.values()].count(hashes[url]) == 1)
    (member_id,) = (line.partition(",")[0] for line in member_lines if odd_url in line)
    for command in removal:
        # etcd removes a member only after the others have been connected for five seconds. A member that removes
        # itself can stop before it replies.
        attempt = f"output=$({command.replace('ID', member_id)} 2>&1)"
        has_left = 'echo "$output" | grep -q "member not found"'
        retry = f"for attempt in $(seq 30); do {attempt} || {has_left} && exit; sleep 1; done; exit 1"
        run_script(retry, etcd.parent, ",".join(urls))


def test_corrupt_member_is_found_if_the_user_sets_only_the_interval(
    each_etcd: Path, tmp_path: Path, addresses: list[str]
) -> None:
    version, option = tools.query_etcd_version(each_etcd), "compact-hash-check-time=1s"
    settings = (
        *build_hash_check_settings(version, option.encode()),
        *build_option_variables(parse_etcd_options(option), version),
    )
    cluster = TunedCluster(each_etcd, tmp_path, addresses, 3, settings)
    try:
        follower = next(member for member in cluster.members if member != cluster.leader)
        database = tmp_path / f"{follower.name}.data/member/snap/db"
        with create_client(follower.client_url, None, timeout=20) as connection:
            revision = connection.put("key", "correct value").header.revision
            wait_until(lambda: b"correct value" in database.read_bytes(), "the follower has stored the value")
            with database.open("r+b") as file:
                file.seek(file.read().index(b"correct value"))
                file.write(b"corrupt")
            connection.compact(revision)
        wait_until(lambda: read_cluster_view(cluster.urls).alarms, "etcd raises an alarm")
        # The alarm names no member with etcd 3.5, or if the other follower is still compacting during the check.
        assert {alarm.kind for alarm in read_cluster_view(cluster.urls).alarms} == {"CORRUPT"}
        remove_corrupt_member_as_documented(each_etcd, cluster.urls)
        sound_urls = [url for url in cluster.urls if url != follower.client_url]
        assert wait_for_healthy_cluster(sound_urls, 2).alarms == ()
        with create_client(sound_urls[0], None, timeout=20) as connection:
            assert connection.put("key", "next", prev_kv=True).prev_kv.value == b"correct value"
    finally:
        for member in cluster.members:
            member.kill()
