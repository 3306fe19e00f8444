"""Test stacks with TLS: client certificates, a CA rotation under writes, the members' names, and that no key leaks."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer
from threading import Thread

import pytest
from cryptography import x509

from etcd_resize.certificates import pki
from etcd_resize.certificates.authority import CLIENT_BUNDLE_FILES
from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE
from etcd_resize.errors import Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.instance.instance_files import AGENT_PORT
from etcd_resize.model.credentials import Credentials
from etcd_resize.model.events import RESPONSE_URL_SECONDS
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import CERTIFICATE_FILE, CRL_FILE, INSTANCE_CONFIG_DIR
from etcd_resize.model.urls import build_client_url
from playground.client.local import Playground
from playground.host import tools
from playground.load import client_bundle
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.fakes.builders.events import build_cluster_properties
from tests.support.fakes.stacks.stack import get_instance_public_key
from tests.support.machines.containers import provide_host_addresses
from tests.support.processes.addresses import TESTS_NETWORK
from tests.support.processes.clients import DOCUMENTED_BUNDLE_FOLDER, DocumentedClients
from tests.support.processes.etcd import require_etcd
from tests.support.processes.tls import Issuer

pytestmark = pytest.mark.stack

FORGED_ADDRESS = f"{TESTS_NETWORK}.220.11"


def list_serials(crl: x509.CertificateRevocationList) -> set[str]:
    """Return the serial numbers on a revocation list, in hexadecimal."""
    return {f"{entry.serial_number:x}" for entry in crl}


@pytest.mark.ci
def test_ca_is_rotated_under_writes_without_leaking_a_private_key(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    (connect_commands,) = read_command_blocks("docs/guides/clients.md")["Set up etcdctl"]
    world = new_world(playground, "sealed")
    world.resize(4)
    desk, bucket = DocShell(world, tmp_path), client_bundle.get_bucket_name(playground, "sealed")
    assert ", sealed-1, " in desk.run_commands([*connect_commands, "etcdctl member list"])
    (authority,) = desk.config_folder.rglob("ca.pem")
    bundle = read_bundle(authority.parent)
    s3 = playground.client("s3")

    def read_object(name: str) -> str:
        return str(s3.get_object(Bucket=bucket, Key=f"sealed/{name}")["Body"].read().decode())

    with world.write_in_background_and_verify():
        # The function ignores all events while the stack is not updating.
        with world.inject_fault("hold", "Update Custom::EtcdSettings"):
            world.start_deploy(3)
            assert_a_forged_event_gets_no_certificate(world)
        assert world.wait_for_stack_operation() == "UPDATE_COMPLETE", world.failure_reason
    revoked = set(json.loads(read_object("pki/revoked")))
    crl_file = world.machines[0].folder / "root" / INSTANCE_CONFIG_DIR.lstrip("/") / CRL_FILE
    assert list_serials(x509.load_der_x509_crl(crl_file.read_bytes())) == revoked != set()
    machines_before = world.fingerprint_machines()
    rotate_ca(world, desk)
    changes = desk.run_commands(["etcd-resize logs --changes"])
    for change in ("remove member +sealed-4", "restart member +sealed-1", "rotate CA +2"):
        assert re.search(f"{change} +done +CloudFormation", changes), changes
    assert playground.invoke_function("sealed", "Provider", {"renew": True})["sealed/stacks/sealed"] == "", (
        "all is done"
    )
    renewed = read_bundle(desk.folder / "etcd-client")
    world.client_bundle = lambda: renewed
    world.wait_for_healthy_voters(3)
    restarted = {name for name, now in world.fingerprint_machines().items() if now != machines_before[name]}
    assert restarted == {"sealed-1", "sealed-2", "sealed-3"}
    assert renewed.authority != bundle.authority
    with pytest.raises(
        Retryable, match="TLS: the member's certificate is from another certificate authority"
    ):
        view_with_credentials(bundle, world)
    with pytest.raises(Retryable, match="TLS: the member does not accept the function's certificate"):
        view_with_credentials(Credentials(renewed.authority, bundle.certificate, bundle.key), world)
    assert list_serials(x509.load_der_x509_crl(crl_file.read_bytes())) == set(), "its CA is retired"
    assert set(json.loads(read_object("pki/revoked"))) == revoked

    encrypted = s3.head_object(Bucket=bucket, Key="sealed/pki/authority")
    assert encrypted["ServerSideEncryption"] == "aws:kms"

    authorities = json.loads(read_object("pki/authority"))["authorities"].values()
    keys = [get_unique_key_line(authority["key"]) for authority in authorities]
    assert len(keys) == 2
    signing_ca = json.loads(read_object("pki/authority"))
    assert_status_sees_what_a_new_client_sees(
        world, desk, pki.CaKeyPair(signing_ca["certificate"], signing_ca["key"])
    )
    client_keys = [
        get_unique_key_line(json.loads(read_object("pki/function"))["key"]),
        get_unique_key_line(renewed.key),
    ]
    world.delete()
    observed = collect_logs_and_events(playground, world)
    assert all(observed.values()), "nothing to look through"
    for secret in (*keys, *client_keys):
        assert [place for place, text in observed.items() if secret in text] == []


@pytest.mark.long
def test_stack_joins_an_existing_tls_cluster_with_that_clusters_ca(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    (join_commands,) = read_command_blocks("docs/guides/migrating.md")["With TLS"]
    existing, wrong_issuer = Issuer("theirs", tmp_path / "theirs"), Issuer("theirs", tmp_path / "strangers")
    existing.peers = ""
    bucket = "my-bucket"
    playground.client("s3").create_bucket(Bucket=bucket)
    texts = {"certificate": wrong_issuer.authority.certificate, "key": wrong_issuer.authority.key}
    playground.client("s3").put_object(Bucket=bucket, Key="wrong.json", Body=json.dumps(texts).encode())
    with provide_host_addresses(playground, TESTS_NETWORK, 1) as (address,):
        (existing_member,) = existing.start_cluster(
            require_etcd(tools.SUPPORTED_ETCD_VERSIONS[0]), {"theirs-1": address}
        )
        try:
            seed = build_client_url(address, tls=True)
            invalid = new_world(playground, "guest")
            refused = invalid.deploy(
                1,
                ExistingTlsBucketKey=f"{bucket}/wrong.json",
                TimeoutSeconds="5",
                ExistingEndpoints=seed,
                AutoCompactionRetention="0",
            )
            assert refused.status == "ROLLBACK_COMPLETE"
            assert "ExistingTlsBucketKey does not verify the client URL" in refused.reason
            invalid.tear_down()
            valid = new_world(playground, "core")
            valid.client_bundle = lambda: existing.issue_client_credentials(pki.CLIENT_SUBJECT)
            desk = DocShell(valid, tmp_path / "desk")
            (desk.folder / "ca.pem").write_text(existing.authority.certificate)
            (desk.folder / "ca-key.pem").write_text(existing.authority.key)
            desk.deploy(
                join_commands, {"etcd-core": "core", "https://10.0.0.5:2379,https://10.0.0.6:2379": seed}
            )
            assert valid.list_member_names([seed]) == ["core-1", "theirs-1"]
            valid.delete()
            assert valid.list_member_names([seed]) == ["theirs-1"]
        finally:
            existing_member.kill()


def rotate_ca(world: World, desk: DocShell) -> None:
    """Run the page's three updates while clients write. The clients download a new bundle after each update."""
    ca_rotation_steps = read_command_blocks("docs/guides/tls.md")["Change the certificate authority"]
    playground = world.playground
    if not playground.in_vpc_prefix:
        pytest.skip("a name server needs port 53, and so root")
    outputs = playground.get_outputs(world.stack)
    download = [outputs["ClientBundleCommand"]]

    def fill_placeholders(text: str) -> str:
        text = text.replace(DOCUMENTED_BUNDLE_FOLDER, str(desk.folder / "etcd-client"))
        names = rf"{world.stack}-\g<1>.{outputs['Domain']}"
        return re.sub(r"etcd-(\d|\{number\})\.etcd\.internal", names, text)

    desk.run_commands(download)
    with DocumentedClients(
        desk.folder, fill_placeholders, command_prefix=playground.in_vpc_prefix
    ) as writers:
        for update in ca_rotation_steps:
            world.client_bundle = client_bundle.create_bundle_loader(playground, world.stack)
            with world.write_in_background_and_verify():
                desk.deploy(update)
            writers.assert_still_writing()
            desk.run_commands(download)
            writers.go.restart()
        writers.assert_still_writing()


def assert_status_sees_what_a_new_client_sees(world: World, desk: DocShell, authority: pki.CaKeyPair) -> None:
    """Hide the names, then install certificates for another domain, and compare ``status`` with a real client."""
    playground, route53 = world.playground, world.playground.client("route53")
    outputs = playground.get_outputs(world.stack)
    bundle = "--cacert=etcd-client/ca.pem --cert=etcd-client/client.pem --key=etcd-client/client-key.pem"
    write = f"etcdctl --endpoints={outputs['ClientEndpoints']} {bundle} --command-timeout=1s put new client"

    def assert_locked_out(evidence: str) -> str:
        status = " ".join(desk.run_commands([f"! {write}", "! etcd-resize status"]).split())
        assert f"{world.stack} works, but new clients cannot connect: 3 of 3 members are healthy." in status
        assert evidence in status
        return status

    vpc = {"VPCRegion": "us-east-1", "VPCId": playground.vpc_id}
    names = [f"{machine.name}.{outputs['Domain']}" for machine in world.machines]
    with ExitStack() as hiding_zones:
        for name in names:
            zone = route53.create_hosted_zone(Name=name, CallerReference=name, VPC=vpc)["HostedZone"]
            hiding_zones.callback(route53.delete_hosted_zone, Id=zone["Id"])
        assert_locked_out(f"the VPC does not resolve {min(names)}")

    for machine in world.machines:
        file = machine.folder / "root" / INSTANCE_CONFIG_DIR.lstrip("/") / CERTIFICATE_FILE
        identity = Identity(world.stack, machine.name, machine.address)
        signed = pki.renew_member_certificate(
            [authority], identity, file.read_text(), time.time(), "other.internal"
        )
        assert signed
        file.write_text(signed.certificate)
    status = assert_locked_out(f"is not valid for {names[0]}, {outputs['Domain']}")
    assert f"Next: etcd-resize --stack {world.stack} repair" in status
    assert f"{world.stack} is fine" in desk.run_commands(["etcd-resize repair --yes", write])


def assert_a_forged_event_gets_no_certificate(world: World) -> None:
    """Assert that a caller who pairs their own address with an instance of this stack gets no certificate."""
    playground, received = world.playground, bytearray()
    s3, provider = playground.client("s3"), playground.get_outputs(world.stack)["Provider"]
    s3.create_bucket(Bucket="forger")
    response_object = {"Bucket": "forger", "Key": "answer"}
    event = {
        "RequestType": "Update",
        "ResourceType": CLUSTER_RESOURCE_TYPE,
        "StackId": playground.get_stack_id(world.stack),
        "RequestId": "forged",
        "LogicalResourceId": "Cluster",
        "PhysicalResourceId": f"{world.stack}/cluster",
        "ResponseURL": s3.generate_presigned_url("put_object", response_object, int(RESPONSE_URL_SECONDS)),
        "ResourceProperties": {
            "ServiceToken": provider,
            **build_cluster_properties(
                [f"forger@{FORGED_ADDRESS}/{world.machines[0].instance}"], ClusterName=world.stack
            ),
        },
    }

    class Listener(StreamRequestHandler):
        def handle(self) -> None:
            self.wfile.write(f"ready 3.6.17\netcd: \n{get_instance_public_key().strip()}\nend\n".encode())
            received.extend(self.rfile.read())

    before = world.describe_members_by_id()
    with ThreadingTCPServer((FORGED_ADDRESS, AGENT_PORT), Listener) as listener:
        Thread(target=listener.serve_forever, daemon=True).start()
        playground.client("lambda").invoke(FunctionName=provider, Payload=json.dumps(event))
        listener.shutdown()
    output = json.loads(s3.get_object(**response_object)["Body"].read())
    assert (output["Status"], bytes(received)) == ("FAILED", b"")
    assert "but EC2 shows another address for that instance" in output["Reason"]
    assert world.describe_members_by_id() == before


def read_bundle(folder: Path) -> Credentials:
    """Read the certificates and the key in this folder."""
    assert {path.name for path in folder.iterdir()} - {"account"} == {*CLIENT_BUNDLE_FILES}
    return Credentials(*((folder / name).read_text() for name in CLIENT_BUNDLE_FILES))


def view_with_credentials(credentials: Credentials, world: World) -> None:
    """Read the cluster's state with these credentials."""
    with closing(EtcdClient(world.endpoints, credentials)) as gateway:
        gateway.observe_cluster()


def get_unique_key_line(key: str) -> str:
    """Return a line that only this PEM key has: the second to last, which has no part of the curve's name."""
    return key.strip().splitlines()[-2]


def collect_logs_and_events(playground: Playground, world: World) -> dict[str, str]:
    """Return the logs, events, responses, UserData and stack events by file or stack, but no bucket objects."""
    texts = {
        str(path.relative_to(playground.directory)): path.read_text(errors="replace")
        for pattern in (
            "logs/*",
            "journal.jsonl",
            "cloud/*.jsonl",
            "machines/*/user-data",
            "machines/*/etcd.log",
        )
        for path in playground.directory.glob(pattern)
    }
    client = playground.client("cloudformation")
    for stack in client.list_stacks()["StackSummaries"]:
        if stack["StackName"].startswith(world.stack):
            texts[stack["StackName"]] = json.dumps(
                [
                    client.describe_stacks(StackName=stack["StackId"])["Stacks"],
                    client.describe_stack_events(StackName=stack["StackId"])["StackEvents"],
                ],
                default=str,
            )
    return texts
