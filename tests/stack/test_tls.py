"""A stack with TLS: client certificates, a new certificate authority under writes, and no private key in logs."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer
from threading import Thread

import pytest
from cryptography import x509

from etcd_resize.certificates import pki
from etcd_resize.certificates.authority import CLIENT_FILES
from etcd_resize.cloudformation.request import CLUSTER
from etcd_resize.errors import Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.instance.instance_files import PORT
from etcd_resize.model.membership import Credentials, client_url
from etcd_resize.model.specs import FOLDER, REVOKED_FILE, REVOKED_KEY
from playground.client.local import Playground
from playground.host import tools
from playground.load import client_bundle
from playground.load.connections import Connections
from playground.load.world import World
from tests.support.addresses import TESTS
from tests.support.clients import BUNDLE as BUNDLE_FOLDER
from tests.support.clients import Writers
from tests.support.containers import beside
from tests.support.desk import Desk
from tests.support.etcd import program
from tests.support.events import cluster_properties
from tests.support.fake_stack import public_key
from tests.support.pages import blocks
from tests.support.tls import Issuer

pytestmark = [pytest.mark.stack, pytest.mark.timeout(600)]

FORGER = f"{TESTS}.220.11"
PAGE = blocks("docs/tls.md")
(BUNDLE,) = PAGE["Client certificate"]
AUTHORITY = PAGE["Change the certificate authority"]
(JOIN,) = blocks("docs/existing-cluster.md")["With TLS"]


@pytest.mark.ci
def test_the_authority_is_changed_under_writes_and_no_key_is_seen_anywhere(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "sealed")
    world.resize(4)
    desk, bucket = Desk(world, tmp_path), client_bundle.bucket(playground, "sealed")
    assert ", sealed-1, " in desk.type(BUNDLE)
    (authority,) = desk.settings.rglob("ca.pem")
    bundle = fetched(authority.parent)
    s3 = playground.client("s3")

    def stored(name: str) -> str:
        return str(s3.get_object(Bucket=bucket, Key=f"sealed/{name}")["Body"].read().decode())

    assert_a_forged_event_gets_no_certificate(world)
    with world.written_to():
        world.resize(3)
    runs = world.frozen()
    change_authority(world, desk)
    assert playground.invoke("sealed", "Provider", {"renew": True})["sealed/stacks/sealed"] == "", (
        "all is done"
    )
    renewed = fetched(desk.folder / "etcd-client")
    world.client_bundle = lambda: renewed
    world.wait_whole(3)
    restarted = {name for name, now in world.frozen().items() if now != runs[name]}
    assert restarted == {"sealed-1", "sealed-2", "sealed-3"}
    assert renewed.authority != bundle.authority
    with pytest.raises(
        Retryable, match="TLS: the member's certificate is from another certificate authority"
    ):
        seen_by(bundle, world)
    with pytest.raises(Retryable, match="TLS: the member does not accept the function's certificate"):
        seen_by(Credentials(renewed.authority, bundle.certificate, bundle.key), world)
    revoked = set(json.loads(stored("pki/revoked")))
    connections = Connections(lambda: renewed)
    end = REVOKED_KEY.encode() + b"\0"
    output = connections.read(world.endpoints[0], REVOKED_KEY.encode(), end, 5)[REVOKED_KEY.encode()]
    connections.close()
    snapshot = (world.machines[0].folder / "root" / FOLDER.lstrip("/") / REVOKED_FILE).read_bytes()
    for listed in (x509.load_pem_x509_crl(output), x509.load_der_x509_crl(snapshot)):
        assert {f"{element.serial_number:x}" for element in listed} == revoked
    assert revoked

    encrypted = s3.head_object(Bucket=bucket, Key="sealed/pki/authority")
    assert encrypted["ServerSideEncryption"] == "aws:kms"

    authorities = json.loads(stored("pki/authority"))["authorities"].values()
    keys = [secret_of(authority["key"]) for authority in authorities]
    assert len(keys) == 2
    remaining = [secret_of(json.loads(stored("pki/function"))["key"]), secret_of(renewed.key)]
    world.delete()
    observed = everything_that_was_written(playground, world)
    assert all(observed.values()), "nothing to look through"
    for secret in (*keys, *remaining):
        assert [place for place, text in observed.items() if secret in text] == []


@pytest.mark.long
def test_a_cluster_with_tls_that_others_have_made_is_joined_with_its_authority(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    existing, strangers = Issuer("theirs", tmp_path / "theirs"), Issuer("theirs", tmp_path / "strangers")
    existing.peers = ""
    bucket = "my-bucket"
    playground.client("s3").create_bucket(Bucket=bucket)
    texts = {"certificate": strangers.authority.certificate, "key": strangers.authority.key}
    playground.client("s3").put_object(Bucket=bucket, Key="wrong.json", Body=json.dumps(texts).encode())
    with beside(playground, TESTS, 1) as (address,):
        (there,) = existing.cluster_of(program(tools.SUPPORTED[0]), {"theirs-1": address})
        try:
            seed = client_url(address, tls=True)
            invalid = new_world(playground, "guest")
            refused = invalid.deploy(
                1, ExistingTlsBucketKey=f"{bucket}/wrong.json", TimeoutSeconds="5", ExistingEndpoints=seed
            )
            assert refused.status == "ROLLBACK_COMPLETE"
            assert "TLS: the member's certificate is from another certificate authority" in refused.reason
            invalid.end()
            valid = new_world(playground, "fourth")
            valid.client_bundle = lambda: existing.client(pki.CLIENT)
            desk = Desk(valid, tmp_path / "desk")
            (desk.folder / "ca.pem").write_text(existing.authority.certificate)
            (desk.folder / "ca-key.pem").write_text(existing.authority.key)
            desk.deploy(JOIN, {"https://10.0.0.5:2379,https://10.0.0.6:2379": seed})
            assert valid.names([seed]) == ["fourth-1", "theirs-1"]
            valid.delete()
            assert valid.names([seed]) == ["theirs-1"]
        finally:
            there.kill()


def change_authority(world: World, desk: Desk) -> None:
    """Type the page's three updates while clients write. They update their bundles after each, as the page says."""
    playground = world.playground
    if not playground.in_vpc:
        pytest.skip("a name server needs port 53, and so root")
    outputs = playground.outputs(world.stack)
    download = [outputs["ClientBundleCommand"]]

    def put_in(text: str) -> str:
        text = text.replace(BUNDLE_FOLDER, str(desk.folder / "etcd-client"))
        names = rf"{world.stack}-\g<1>.{outputs['Domain']}"
        return re.sub(r"etcd-(\d|\{number\})\.etcd\.internal", names, text)

    desk.type(download)
    with Writers(desk.folder, put_in, before=playground.in_vpc) as writers:
        for update in AUTHORITY:
            world.client_bundle = client_bundle.of_stack(playground, world.stack)
            with world.written_to():
                desk.deploy(update)
            writers.assert_unharmed()
            desk.type(download)
            writers.go.restart()
        writers.assert_unharmed()


def assert_a_forged_event_gets_no_certificate(world: World) -> None:
    """Somebody who may invoke the function sends their own address, with an instance of this stack."""
    playground, got = world.playground, bytearray()
    s3, provider = playground.client("s3"), playground.outputs(world.stack)["Provider"]
    s3.create_bucket(Bucket="forger")
    answer = {"Bucket": "forger", "Key": "answer"}
    event = {
        "RequestType": "Update",
        "ResourceType": CLUSTER,
        "StackId": playground.identity(world.stack),
        "RequestId": "forged",
        "LogicalResourceId": "Cluster",
        "PhysicalResourceId": f"{world.stack}/cluster",
        "ResponseURL": s3.generate_presigned_url("put_object", answer),
        "ResourceProperties": {
            "ServiceToken": provider,
            **cluster_properties([f"forger@{FORGER}/{world.machines[0].instance}"], ClusterName=world.stack),
        },
    }

    class Listener(StreamRequestHandler):
        def handle(self) -> None:
            self.wfile.write(f"ready 3.6.17\netcd: \n{public_key()}".encode())
            got.extend(self.rfile.read())

    before = world.identities()
    with ThreadingTCPServer((FORGER, PORT), Listener) as listener:
        Thread(target=listener.serve_forever, daemon=True).start()
        playground.client("lambda").invoke(FunctionName=provider, Payload=json.dumps(event))
        listener.shutdown()
    output = json.loads(s3.get_object(**answer)["Body"].read())
    assert (output["Status"], bytes(got)) == ("FAILED", b"")
    assert "but EC2 shows another address for that instance" in output["Reason"]
    assert world.identities() == before


def fetched(folder: Path) -> Credentials:
    """The certificates and the key in this folder."""
    assert {path.name for path in folder.iterdir()} - {"account"} == {*CLIENT_FILES}
    return Credentials(*((folder / name).read_text() for name in CLIENT_FILES))


def seen_by(credentials: Credentials, world: World) -> None:
    """Read the cluster's state with these credentials."""
    with closing(EtcdClient(world.endpoints, credentials)) as gateway:
        gateway.view()


def secret_of(key: str) -> str:
    """A line that only this PEM key has: the last but one, because it contains nothing of the curve's name."""
    return key.strip().splitlines()[-2]


def everything_that_was_written(playground: Playground, world: World) -> dict[str, str]:
    """Logs, events, answers, UserData and stack events, by file or stack. The files in the bucket are not here."""
    places = {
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
            places[stack["StackName"]] = json.dumps(
                [
                    client.describe_stacks(StackName=stack["StackId"])["Stacks"],
                    client.describe_stack_events(StackName=stack["StackId"])["StackEvents"],
                ],
                default=str,
            )
    return places
