"""Downloads the client certificate of a cluster into the user's configuration folder."""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

from botocore.exceptions import ClientError

from etcd_resize_cli.access.bundles import FILES, Folder
from etcd_resize_cli.access.keys import KEY_FILE, identify_key
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.problem import Failed

OWNER = "account"
"""The file that has the ID of the account whose certificates are in a folder."""


def connect(account: Account, stack: Stack) -> list[str]:
    """Download the certificate into a folder that only the user can read. Return shell lines that configure etcdctl."""
    variables = {"ETCDCTL_ENDPOINTS": stack.output("ClientEndpoints")}
    if stack.parameters.get("Tls") != "off":
        folder = own_folder(account, stack)
        bundle = {file: shared(account, stack, file).decode() for file in FILES.values()}
        destination = Folder(folder, remedy=f"move {', '.join(FILES.values())} to another folder")
        with destination.reserve(partial(_check_downloaded_key, bundle)):
            destination.store(bundle)
        variables |= {name: str(folder / file) for name, file in FILES.items()}
    exports = [f"export {name}={shlex.quote(value)}" for name, value in variables.items()]
    return ["unset ETCDCTL_DISCOVERY_SRV", *exports]  # etcdctl prefers it to the endpoints


def _check_downloaded_key(bundle: Mapping[str, str], stored: Mapping[str, str]) -> str:
    """Allow ``connect`` to replace only a shared bundle. That may be from a deleted stack of the same name."""
    certificate = identify_key(stored)
    if stored[KEY_FILE] == bundle[KEY_FILE] or (certificate and certificate.is_shared):
        return ""
    return "a private key that is not known to be that of a shared bundle"


def shared(account: Account, stack: Stack, file: str) -> bytes:
    """A file of the shared bundle, from the bucket."""
    return bytes(account.client("s3").get_object(**_in_bucket(stack, file))["Body"].read())


def downloaded(account: Account, stack: Stack) -> list[str]:
    """The certificate authority, the certificate and the key that ``connect`` has downloaded; empty if it has not."""
    folder = _folder(account, stack, lambda _: True)  # it is asked for when the bucket has lost them
    files = [folder / name for name in FILES.values()]
    return (
        [file.read_text(encoding="utf-8") for file in files] if all(file.exists() for file in files) else []
    )


def folder_of(account: Account, name: str) -> Path:
    """A folder in the user's configuration for this region."""
    return (
        Path(os.environ.get("XDG_CONFIG_HOME") or "~/.config").expanduser()
        / "etcd-resize"
        / account.region
        / name
    )


def own_folder(account: Account, stack: Stack) -> Path:
    """Create the folder for the certificates of a stack, which only the user can read."""
    folder = folder_of(account, stack.name)
    try:
        folder = _folder(account, stack, partial(has_had_authorities, account, stack))
        folder.mkdir(parents=True, exist_ok=True)
        folder.chmod(0o700)
        if not (folder / OWNER).exists():
            Folder(folder).store({OWNER: _owner(stack)})
    except OSError as problem:
        raise Failed(f"cannot write into {folder}: {problem.strerror}") from problem
    return folder


def _folder(account: Account, stack: Stack, is_of_stack: Callable[[bytes], bool]) -> Path:
    """Of the stacks with one name, the first account's has the folder of that name. The others have ``NAME@ACCOUNT``.

    ``is_of_stack`` judges the ``ca.pem`` in a folder without an owner, as releases up to 0.5 wrote it.
    """
    first, apart = folder_of(account, stack.name), folder_of(account, f"{stack.name}@{_owner(stack)}")
    owner, authorities = first / OWNER, first / FILES["ETCDCTL_CACERT"]
    if apart.exists():
        return apart
    if owner.exists():
        return first if owner.read_text(encoding="utf-8").strip() == _owner(stack) else apart
    return first if not authorities.exists() or is_of_stack(authorities.read_bytes()) else apart


def _owner(stack: Stack) -> str:
    return stack.id.split(":")[4]


def has_had_authorities(account: Account, stack: Stack, authorities: bytes) -> bool:
    """Check whether the stack's ``ca.pem`` has this content, or had it before a change of the authority."""
    s3, place = account.client("s3"), _in_bucket(stack, FILES["ETCDCTL_CACERT"])
    with suppress(ClientError):  # the user may be allowed to read only the current version
        if s3.get_object(**place)["Body"].read() == authorities:
            return True
        listed = s3.list_object_versions(Bucket=place["Bucket"], Prefix=place["Key"]).get("Versions", [])
        return any(
            s3.get_object(**place, VersionId=version["VersionId"])["Body"].read() == authorities
            for version in listed
        )
    return False


def _in_bucket(stack: Stack, file: str) -> dict[str, str]:
    return {"Bucket": stack.output("SnapshotsBucket"), "Key": f"{stack.cluster}/client/{file}"}
