"""Downloads the client certificate of a cluster into the user's configuration folder."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.problem import Failed

FILES = {"ETCDCTL_CACERT": "ca.pem", "ETCDCTL_CERT": "client.pem", "ETCDCTL_KEY": "client-key.pem"}


def connect(account: Account, stack: Stack) -> list[str]:
    """Download the certificate into a folder that only the user can read. Return shell lines that configure etcdctl."""
    variables = {"ETCDCTL_ENDPOINTS": stack.output("ClientEndpoints")}
    if stack.parameters.get("Tls") != "off":
        folder = _folder(account, stack)
        for name, file in FILES.items():
            key = f"{stack.cluster}/client/{file}"
            response = account.client("s3").get_object(Bucket=stack.output("SnapshotsBucket"), Key=key)
            _write(folder / file, response["Body"].read())
            variables[name] = str(folder / file)
    exports = [f"export {name}={shlex.quote(value)}" for name, value in variables.items()]
    return ["unset ETCDCTL_DISCOVERY_SRV", *exports]  # etcdctl prefers it to the endpoints


def downloaded(account: Account, stack: Stack) -> list[str]:
    """The certificate authority, the certificate and the key that ``connect`` has downloaded; empty if it has not."""
    folder = _folder(account, stack)
    files = [folder / name for name in FILES.values()]
    return (
        [file.read_text(encoding="utf-8") for file in files] if all(file.exists() for file in files) else []
    )


def folder_of(account: Account, name: str) -> Path:
    """Where the user's files of a stack are."""
    return (
        Path(os.environ.get("XDG_CONFIG_HOME") or "~/.config").expanduser()
        / "etcd-resize"
        / account.region
        / name
    )


def _folder(account: Account, stack: Stack) -> Path:
    folder = folder_of(account, stack.name)
    try:
        folder.mkdir(parents=True, exist_ok=True)
        folder.chmod(0o700)
    except OSError as problem:
        raise Failed(f"cannot write into {folder}: {problem.strerror}") from problem
    return folder


def _write(file: Path, content: bytes) -> None:
    """Replace a file in one step, because a program may be reading the old one."""
    new = file.with_suffix(".new")
    new.unlink(missing_ok=True)
    new.touch(mode=0o600)
    new.write_bytes(content)
    new.replace(file)
