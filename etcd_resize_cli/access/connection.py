"""Download the shared client certificate of a cluster into the user's configuration folder."""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from urllib.request import proxy_bypass_environment  # type: ignore[attr-defined]

from botocore.exceptions import ClientError

from etcd_resize.model.certificates.pem import have_same_certificates, normalize_blocks
from etcd_resize.model.urls import parse_host
from etcd_resize_cli.access.bundles import BUNDLE_FILE_NAMES, FolderStore
from etcd_resize_cli.access.keys import CA_FILE, KEY_FILE, find_certificate_of_private_key
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.network.endpoints import get_endpoints_and_warn_about_addresses
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.background import start_read
from etcd_resize_cli.cloud.session.config_folder import get_config_folder
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.terminal.output import print_to_stderr

OWNER_FILE_NAME = "account"
"""The file that holds the ID of the AWS account which a folder's certificates belong to."""


def download_certificates_and_build_etcdctl_exports(account: Account, stack: Stack) -> list[str]:
    """Return shell commands that set etcdctl's environment variables for the cluster.

    If the cluster uses TLS, first download the shared client certificate into a private local folder.
    """
    variables = {"ETCDCTL_ENDPOINTS": get_endpoints_and_warn_about_addresses(stack)}
    if stack.parameters.has_tls:
        folder = create_certificate_folder(account, stack)
        downloads = {
            file: start_read(download_shared_bundle_file, account, stack, file)
            for file in BUNDLE_FILE_NAMES.values()
        }
        bundle = {file: get_content().decode() for file, get_content in downloads.items()}
        destination = FolderStore(
            folder, remedy=f"move {', '.join(BUNDLE_FILE_NAMES.values())} to another folder"
        )
        with destination.reserve(partial(_describe_private_key_conflict, bundle)):
            destination.store_files(bundle)
        variables |= {name: str(folder / file) for name, file in BUNDLE_FILE_NAMES.items()}

    exports = [f"export {name}={shlex.quote(value)}" for name, value in variables.items()]
    if note := describe_proxy(variables["ETCDCTL_ENDPOINTS"], os.environ):
        print_to_stderr(note)
    # etcdctl prefers SRV discovery to the endpoints.
    return ["unset ETCDCTL_DISCOVERY_SRV", *exports]


def describe_proxy(endpoints: str, environment: Mapping[str, str]) -> str:
    """Return a note if etcdctl may send its connections to an HTTP proxy, or else an empty string.

    gRPC uses the proxy for HTTPS even without TLS. The variables are left alone, because the proxy may be the user's
    only way into the VPC.
    """
    exempt = environment.get("NO_PROXY") or environment.get("no_proxy", "")
    hosts = [
        host
        for host in map(parse_host, endpoints.split(","))
        if not proxy_bypass_environment(host, {"no": exempt})
    ]
    if not (hosts and (environment.get("HTTPS_PROXY") or environment.get("https_proxy"))):
        return ""
    value = shlex.quote(",".join(filter(None, (exempt, *hosts))))
    return f"Note: etcdctl uses the proxy in https_proxy. If its calls time out, run: export NO_PROXY={value}"


def _describe_private_key_conflict(bundle: Mapping[str, str], stored: Mapping[str, str]) -> str:
    """Return the reason why ``etcd-resize connect`` must not overwrite the private key in the ``stored`` files.

    Return an empty string if the key belongs to the shared client certificate of any stack. That includes a deleted
    stack of the same name.
    """
    if stored[KEY_FILE] == bundle[KEY_FILE]:
        return ""

    certificate = find_certificate_of_private_key(stored)
    if certificate and certificate.is_shared:
        return ""
    return "a private key that is not known to be that of a shared bundle"


def download_shared_bundle_file(account: Account, stack: Stack, file: str) -> bytes:
    """Download the CA certificate, the shared client certificate or its key from the stack's S3 bucket."""
    content = account.client("s3").get_object(**_get_bundle_file_location(stack, file))["Body"].read()
    return clean_bundle_file(file, content.decode(errors="replace")).encode()


def clean_bundle_file(file: str, text: str) -> str:
    """Return a client's file as it may be saved. A ``ca.pem`` stored up to release 0.12 may have the CA's key."""
    return normalize_blocks(text) if file == CA_FILE else text


def read_local_certificate_files(account: Account, stack: Stack) -> list[str]:
    """Return the CA certificate, client certificate and key that ``etcd-resize connect`` has saved locally.

    Return an empty list if any of the files is missing.
    """
    # The bucket has lost the files, so they cannot be compared.
    folder = _choose_certificate_folder(account, stack, lambda _: True)
    files = [folder / name for name in BUNDLE_FILE_NAMES.values()]
    return (
        [file.read_text(encoding="utf-8") for file in files] if all(file.exists() for file in files) else []
    )


def create_certificate_folder(account: Account, stack: Stack) -> Path:
    """Create the folder for a stack's certificates, readable only by the user, and return its path."""
    folder = get_config_folder(account, stack.name)
    try:
        folder = _choose_certificate_folder(account, stack, partial(is_current_or_former_ca, account, stack))
        folder.mkdir(parents=True, exist_ok=True)
        folder.chmod(0o700)
        if not (folder / OWNER_FILE_NAME).exists():
            FolderStore(folder).store_files({OWNER_FILE_NAME: _get_stack_account_id(stack)})
    except OSError as error:
        raise CommandError(f"cannot write into {folder}: {error.strerror}") from error
    return folder


def _choose_certificate_folder(
    account: Account, stack: Stack, is_ca_of_stack: Callable[[bytes], bool]
) -> Path:
    """Return the path of the local folder for a stack's client certificates.

    Stacks of the same name in different AWS accounts get different folders: ``NAME`` for the first account, and
    ``NAME@ACCOUNT`` for the others. A folder written up to release 0.5 records no account. For such a folder,
    ``is_ca_of_stack`` decides from the content of ``ca.pem``.
    """
    default_folder = get_config_folder(account, stack.name)
    account_folder = get_config_folder(account, f"{stack.name}@{_get_stack_account_id(stack)}")
    owner_file = default_folder / OWNER_FILE_NAME
    ca_file = default_folder / BUNDLE_FILE_NAMES["ETCDCTL_CACERT"]

    if account_folder.exists():
        return account_folder
    if owner_file.exists():
        return (
            default_folder
            if owner_file.read_text(encoding="utf-8").strip() == _get_stack_account_id(stack)
            else account_folder
        )
    return default_folder if not ca_file.exists() or is_ca_of_stack(ca_file.read_bytes()) else account_folder


def _get_stack_account_id(stack: Stack) -> str:
    return stack.id.split(":")[4]


def is_current_or_former_ca(account: Account, stack: Stack, authorities: bytes) -> bool:
    """Return whether ``authorities`` is the stack's current CA bundle, or one that the stack had earlier.

    The earlier bundles are the S3 object versions of ``ca.pem``. Return False if the user may not read the
    versions.
    """
    s3 = account.client("s3")
    location = _get_bundle_file_location(stack, BUNDLE_FILE_NAMES["ETCDCTL_CACERT"])

    def matches_stored_bundle(**version: str) -> bool:
        stored = s3.get_object(**location, **version)["Body"].read()
        return have_same_certificates(stored.decode(errors="replace"), authorities.decode(errors="replace"))

    with suppress(ClientError):  # The user may have permission to read only the current version.
        if matches_stored_bundle():
            return True
        versions = s3.list_object_versions(Bucket=location["Bucket"], Prefix=location["Key"]).get(
            "Versions", []
        )
        return any(matches_stored_bundle(VersionId=version["VersionId"]) for version in versions)
    return False


def _get_bundle_file_location(stack: Stack, file: str) -> dict[str, str]:
    """Return the ``Bucket`` and ``Key`` arguments for a file of the shared client bundle."""
    return {"Bucket": stack.get_output("SnapshotsBucket"), "Key": f"{stack.cluster_name}/client/{file}"}
