"""The client bundle: the certificates that a user gets with the command in the stack's output ClientBundleCommand."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from pathlib import Path
from typing import TypeAlias

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.certificates.authority import CLIENT, CLIENT_FILES
from etcd_resize.model.membership import Credentials
from playground.client.local import Playground

ClientBundle: TypeAlias = Callable[[], Credentials | None]
"""Called before a connection with TLS. It returns None while the stack has no client bundle."""


def none() -> Credentials | None:
    """No client bundle, for clusters without TLS."""
    return None


def of_stack(playground: Playground, stack: str, cluster: str = "") -> ClientBundle:
    """The client bundle of a stack's cluster. Without ``cluster``, the cluster has the stack's name.

    The client bundle is read once, as soon as it exists.
    """
    bundles: list[Credentials] = []

    def client_bundle() -> Credentials | None:
        if not bundles:
            with contextlib.suppress(ClientError, BotoCoreError):
                bundles.append(_read(playground, stack, cluster or stack))
        return bundles[0] if bundles else None

    return client_bundle


def as_files(credentials: Credentials, folder: Path) -> dict[str, str]:
    """Write the client bundle into a folder. Returns the variables with which ``etcdctl`` uses it."""
    folder.mkdir(parents=True, exist_ok=True)
    texts = (credentials.authority, credentials.certificate, credentials.key)
    settings = {}
    for name, file, text in zip(("CACERT", "CERT", "KEY"), CLIENT_FILES, texts, strict=True):
        path = folder / file
        path.touch(mode=0o600)
        path.write_text(text, encoding="utf-8")
        settings[f"ETCDCTL_{name}"] = str(path)
    return settings


def bucket(playground: Playground, stack: str) -> str:
    """The name of the stack's bucket ``Snapshots``. Raises ClientError while there is none."""
    resource = playground.client("cloudformation").describe_stack_resource(
        StackName=stack, LogicalResourceId="Snapshots"
    )
    return str(resource["StackResourceDetail"]["PhysicalResourceId"])


def _read(playground: Playground, stack: str, cluster: str) -> Credentials:
    s3, name = playground.client("s3"), bucket(playground, stack)
    texts = [
        s3.get_object(Bucket=name, Key=f"{cluster}/{CLIENT}/{file}")["Body"].read().decode()
        for file in CLIENT_FILES
    ]
    return Credentials(*texts)
