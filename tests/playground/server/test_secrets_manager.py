"""Test that Secrets Manager responds as AWS documents, and that ``--secret`` works with these responses."""

from __future__ import annotations

import json
import shutil
from typing import Any
from uuid import uuid4

import pytest
from botocore.exceptions import ClientError

from etcd_resize_cli.access.keys import KEY_FILE
from etcd_resize_cli.access.secrets_manager import Secret, SecretBundle, SecretVersion
from etcd_resize_cli.errors import CommandError
from playground.client.local import Playground

pytestmark = [pytest.mark.ci, pytest.mark.stack]


@pytest.fixture
def manager(playground: Playground) -> Any:
    return playground.client("secretsmanager")


@pytest.fixture
def name() -> str:
    return f"etcd/{uuid4()}"


def store_key(secret: Secret, owner: str, conflict: str = "") -> None:
    bundle = SecretBundle(secret, owner)
    with bundle.reserve(lambda _: conflict):
        bundle.store_files({KEY_FILE: f"key of {owner}"})


def read_key(manager: Any, name: str) -> str:
    return str(json.loads(manager.get_secret_value(SecretId=name)["SecretString"])[KEY_FILE])


def fail_after_reserving(secret: Secret) -> None:
    with pytest.raises(CommandError, match="refused"), SecretBundle(secret, "typo").reserve(lambda _: ""):
        raise CommandError("refused")


def test_a_secret_without_a_value_has_no_version(manager: Any, name: str) -> None:
    assert "VersionId" not in manager.create_secret(Name=name)
    with pytest.raises(ClientError, match=r"ResourceNotFoundException.*AWSCURRENT"):
        manager.get_secret_value(SecretId=name)
    with pytest.raises(ClientError, match="ResourceExistsException"):
        manager.create_secret(Name=name, SecretString="value")


def test_a_version_cannot_be_modified(manager: Any, name: str) -> None:
    token = str(uuid4())
    assert manager.create_secret(Name=name, SecretString="a", ClientRequestToken=token)["VersionId"] == token
    manager.put_secret_value(SecretId=name, SecretString="a", ClientRequestToken=token)
    with pytest.raises(ClientError, match="ResourceExistsException"):
        manager.put_secret_value(SecretId=name, SecretString="b", ClientRequestToken=token)


def test_a_secret_without_a_value_keeps_its_kms_key_also_after_a_failure(manager: Any, name: str) -> None:
    manager.create_secret(Name=name, KmsKeyId="alias/mine")
    fail_after_reserving(Secret(manager, name))
    store_key(Secret(manager, name), "orders")
    assert read_key(manager, name) == "key of orders"
    assert manager.describe_secret(SecretId=name)["KmsKeyId"] == "alias/mine"


def test_a_new_secret_is_deleted_after_a_failure(manager: Any, name: str) -> None:
    fail_after_reserving(Secret(manager, name))
    with pytest.raises(ClientError, match="ResourceNotFoundException"):
        manager.describe_secret(SecretId=name)


def test_a_password_goes_into_a_secret_without_a_value_and_into_no_other(manager: Any, name: str) -> None:
    arn = manager.create_secret(Name=name)["ARN"]
    Secret(manager, arn).create_or_fill("first")
    with pytest.raises(CommandError, match="has a value"):
        Secret(manager, name).create_or_fill("second")
    assert manager.get_secret_value(SecretId=name)["SecretString"] == "first"


def test_a_secret_that_is_scheduled_for_deletion_gets_one_message(manager: Any, name: str) -> None:
    manager.create_secret(Name=name)
    manager.delete_secret(SecretId=name)
    with pytest.raises(ClientError, match=r"InvalidRequestException.*scheduled for deletion"):
        manager.create_secret(Name=name)
    with pytest.raises(CommandError, match=r"is scheduled for deletion: .* restore-secret"):
        store_key(Secret(manager, name), "orders")
    with pytest.raises(CommandError, match=r"is scheduled for deletion: .* restore-secret"):
        Secret(manager, name).create_or_fill("password")


@pytest.mark.parametrize("exists", [False, True])
@pytest.mark.parametrize("owner", ["orders", "billing"])
def test_the_slower_of_two_commands_is_refused_before_it_gets_a_certificate(
    manager: Any, name: str, owner: str, monkeypatch: pytest.MonkeyPatch, *, exists: bool
) -> None:
    if exists:
        manager.create_secret(Name=name)
    slower = Secret(manager, name)
    monkeypatch.setattr(
        slower, "read", SecretVersion
    )  # It has read the secret before the other command wrote.
    store_key(Secret(manager, name), "orders")
    with (
        pytest.raises(CommandError, match="another command"),
        SecretBundle(slower, owner).reserve(lambda _: ""),
    ):
        pytest.fail("the secret was reserved twice")
    assert read_key(manager, name) == "key of orders"


def test_the_name_of_the_owner_does_not_suffice_to_replace_a_key(manager: Any, name: str) -> None:
    store_key(Secret(manager, name), "orders")
    before = Secret(manager, name).read()
    with pytest.raises(CommandError, match="has the key of a namesake"):
        store_key(Secret(manager, name), "orders", conflict="the key of a namesake")
    assert Secret(manager, name).read() == before
    store_key(Secret(manager, name), "orders")
    assert Secret(manager, name).read().id != before.id


@pytest.mark.skipif(not shutil.which("jq"), reason="the printed command needs jq")
@pytest.mark.parametrize(
    ("owner", "kept"),
    [("etcd/orders", {"password": "old"}), ("restored/orders", {"password": "old"}), ("etcd/billing", {})],
)
def test_printed_command_frees_a_secret_and_keeps_the_password_of_the_same_client(
    playground: Playground, manager: Any, name: str, owner: str, kept: dict[str, str]
) -> None:
    content = {"client": "etcd/orders", KEY_FILE: "old key", "password": "old"}
    manager.create_secret(Name=name, SecretString=json.dumps(content))
    with pytest.raises(CommandError, match="cuts off") as refusal:
        store_key(Secret(manager, name), owner, conflict="the key of a deleted stack")

    playground.run_command("sh", "-c", str(refusal.value).splitlines()[-1], timeout=60).check_returncode()
    store_key(Secret(manager, name), owner, conflict="the key of a deleted stack")

    stored = json.loads(Secret(manager, name).read().text)
    assert stored == {"client": owner, KEY_FILE: f"key of {owner}", **kept}
