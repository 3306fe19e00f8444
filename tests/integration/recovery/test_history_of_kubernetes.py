"""Test that the advice of ``history`` brings back Kubernetes's objects for good, with its real controllers."""

from __future__ import annotations

import json
import re
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

import pytest

from playground.host.waiting import wait_until
from tests.support.processes.key_history import Cluster, list_commands
from tests.support.processes.kubernetes import TIMEOUT_SECONDS, require_kubernetes_program

pytestmark = [pytest.mark.integration, pytest.mark.long]

PORT = 6443
NAMESPACES = "/api/v1/namespaces"
CLAIMS = f"{NAMESPACES}/default/persistentvolumeclaims"
CLAIM_SPEC = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}


class ControlPlane:
    """A kube-apiserver, and the controllers that finish the deletions of namespaces and claims."""

    def __init__(self, folder: Path, address: str, cleanup: ExitStack) -> None:
        self._folder = folder
        self._address = address
        self._cleanup = cleanup

    def start(self, etcd_url: str) -> None:
        self._write_credentials()

        self._start_program(
            "kube-apiserver",
            f"""--advertise-address={self._address} --endpoint-reconciler-type=none --tls-cert-file=crt
            --tls-private-key-file=key --token-auth-file=tokens --service-account-issuer=test
            --service-account-key-file=key --service-account-signing-key-file=key
            --service-cluster-ip-range=10.96.0.0/24 --etcd-compaction-interval=0 --etcd-servers={etcd_url}""",
        )
        self.wait_for_state(f"{NAMESPACES}/default", "exists")

        self._start_program(
            "kube-controller-manager",
            """--kubeconfig=config --secure-port=0 --leader-elect=false
            --controllers=namespace,pvc-protection,serviceaccount""",
        )
        self.wait_for_state(f"{NAMESPACES}/default/serviceaccounts/default", "exists")

    def _write_credentials(self) -> None:
        request = (
            f"req -x509 -nodes -newkey rsa:2048 -subj /CN=test -addext subjectAltName=IP:{self._address}"
        )
        command = ["openssl", *request.split(), "-keyout", "key", "-out", "crt"]
        subprocess.run(command, cwd=self._folder, capture_output=True, check=True)

        server = {"server": f"https://{self._address}:{PORT}", "certificate-authority": "crt"}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": "test"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }
        (self._folder / "config").write_text(json.dumps(config))
        (self._folder / "tokens").write_text("test,admin,1,system:masters\n")

    def _start_program(self, name: str, flags: str) -> None:
        command = [require_kubernetes_program(name), f"--bind-address={self._address}", *flags.split()]
        with (self._folder / f"{name}.log").open("wb") as log:
            process = subprocess.Popen(command, cwd=self._folder, stdout=log, stderr=log)

        self._cleanup.callback(process.wait)
        self._cleanup.callback(process.kill)

    def call_api(self, method: str, path: str, body: object = None) -> dict[str, Any]:
        context = ssl.create_default_context(cafile=self._folder / "crt")
        headers = {"Authorization": "Bearer test", "Content-Type": "application/json"}

        with closing(HTTPSConnection(self._address, PORT, context=context, timeout=30)) as connection:
            connection.request(method, path, json.dumps(body) if body else None, headers)
            return dict(json.load(connection.getresponse()))

    def read_state(self, path: str) -> str:
        try:
            response = self.call_api("GET", path)
        except OSError:
            return "unreachable"

        if response["kind"] == "Status":
            return str(response.get("reason"))
        return "terminating" if "deletionTimestamp" in response["metadata"] else "exists"

    def wait_for_state(self, path: str, state: str) -> None:
        wait_until(lambda: self.read_state(path) == state, f"{path} is in the state {state}", TIMEOUT_SECONDS)

    def create_and_list_paths(self, name: str) -> list[str]:
        """Create a namespace with a ConfigMap, and a claim outside it. Return the paths of all three."""
        self.call_api("POST", NAMESPACES, {"metadata": {"name": name}})
        self.call_api("POST", f"{NAMESPACES}/{name}/configmaps", {"metadata": {"name": "orders"}})
        self.call_api("POST", CLAIMS, {"metadata": {"name": name}, "spec": CLAIM_SPEC})
        self.wait_for_state(f"{NAMESPACES}/{name}/serviceaccounts/default", "exists")
        return [f"{NAMESPACES}/{name}", f"{NAMESPACES}/{name}/configmaps/orders", f"{CLAIMS}/{name}"]

    def delete_objects(self, paths: list[str]) -> None:
        for path in paths:
            self.call_api("DELETE", path)
        for path in paths:
            self.wait_for_state(path, "NotFound")


@pytest.fixture
def cluster(etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[Cluster]:
    with closing(Cluster(etcd, tmp_path, addresses[0])) as created:
        created.create_stack()
        yield created


@pytest.fixture
def kubernetes(cluster: Cluster, tmp_path: Path, addresses: list[str]) -> Iterator[ControlPlane]:
    with ExitStack() as cleanup:
        control_plane = ControlPlane(tmp_path, addresses[1], cleanup)
        control_plane.start(cluster.member.endpoints[0])
        yield control_plane


@pytest.mark.parametrize("all_at_once", [False, True])
def test_namespace_and_claim_stay_restored(
    cluster: Cluster, kubernetes: ControlPlane, *, all_at_once: bool
) -> None:
    namespace, configmap, claim = kubernetes.create_and_list_paths("shop")
    cluster.pass_minutes(2)
    kubernetes.delete_objects([namespace, claim])

    report = cluster.account.run("etcd-resize history").stdout
    commands = list_commands(report)
    if all_at_once:
        assert "change its prefix to /registry/" in report
        commands = [re.sub(r"--prefix \S+", "--prefix /registry/", commands[-1])]
    for command in commands:
        assert cluster.account.run(f"{command} --yes").exit_status == 0

    # Once the controllers have finished these later deletions, they have seen the restored objects, too.
    later_namespace, _, later_claim = kubernetes.create_and_list_paths("later")
    kubernetes.delete_objects([later_namespace, later_claim])

    assert [kubernetes.read_state(path) for path in (namespace, configmap, claim)] == ["exists"] * 3
    assert "needs a time before kubectl delete" in report
