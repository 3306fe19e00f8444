"""Load a stack's client bundle: the certificates that the command in the output ClientBundleCommand downloads."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from pathlib import Path
from typing import TypeAlias

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.certificates.authority import CLIENT_BUNDLE_FILES, CLIENT_BUNDLE_PREFIX
from etcd_resize.model.credentials import Credentials
from playground.client.local import Playground

ClientBundleLoader: TypeAlias = Callable[[], Credentials | None]
"""A function that is called before each TLS connection. It returns None while the stack has no client bundle."""


def load_no_bundle() -> Credentials | None:
    """Return None instead of client certificates, for a cluster that does not use TLS."""
    return None


def create_bundle_loader(playground: Playground, stack: str, cluster: str = "") -> ClientBundleLoader:
    """Return a function that downloads a cluster's CA certificate, client certificate and client key from S3.

    The returned function caches the first successful download, and returns None while the download fails.
    ``cluster`` defaults to the stack's name.
    """
    bundles: list[Credentials] = []

    def load_bundle() -> Credentials | None:
        if not bundles:
            with contextlib.suppress(ClientError, BotoCoreError):
                bundles.append(_download_bundle(playground, stack, cluster or stack))
        return bundles[0] if bundles else None

    return load_bundle


def write_bundle_files(credentials: Credentials, folder: Path) -> dict[str, str]:
    """Write the CA certificate, the client certificate and the client key into a folder.

    Return the environment variables that tell ``etcdctl`` where these files are.
    """
    folder.mkdir(parents=True, exist_ok=True)
    texts = (credentials.authority, credentials.certificate, credentials.key)
    environment = {}
    for name, file, text in zip(("CACERT", "CERT", "KEY"), CLIENT_BUNDLE_FILES, texts, strict=True):
        path = folder / file
        path.touch(mode=0o600)
        path.write_text(text, encoding="utf-8")
        environment[f"ETCDCTL_{name}"] = str(path)
    return environment


def get_bucket_name(playground: Playground, stack: str) -> str:
    """Return the name of the stack's S3 bucket, and raise ClientError if the bucket has not been created yet."""
    resource = playground.client("cloudformation").describe_stack_resource(
        StackName=stack, LogicalResourceId="Snapshots"
    )
    return str(resource["StackResourceDetail"]["PhysicalResourceId"])


def _download_bundle(playground: Playground, stack: str, cluster: str) -> Credentials:
    """Download the cluster's CA certificate, client certificate and client key from the stack's S3 bucket."""
    s3, name = playground.client("s3"), get_bucket_name(playground, stack)
    texts = [
        s3.get_object(Bucket=name, Key=f"{cluster}/{CLIENT_BUNDLE_PREFIX}/{file}")["Body"].read().decode()
        for file in CLIENT_BUNDLE_FILES
    ]
    return Credentials(*texts)
