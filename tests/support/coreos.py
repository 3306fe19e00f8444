"""A copy of coreos-cloudinit with all that a member needs. It reads a document, and can also apply it.

It follows the Go source: ``config/config.go``, ``config/etcd2.go``, ``system/env.go``, ``initialize/config.go``. But a
key that coreos-cloudinit would ignore is an error here.

It runs in a Debian machine that plays CoreOS, so it needs only the standard library and yaml. There,
``coreos-cloudinit --from-file=FILE`` writes the files and reloads systemd. Then it runs the units' commands one by one.
"""

from __future__ import annotations

import gzip
import os
import re
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeAlias

import yaml

Schema: TypeAlias = "type | list[Schema] | dict[str, Schema]"

_LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
"""libyaml if it is installed, because Go's yaml is a translation of it."""

ETCD2: dict[str, Schema] = {
    "advertise_client_urls": str,
    "ca_file": str,
    "cert_file": str,
    "client_cert_auth": bool,
    "cors": str,
    "data_dir": str,
    "debug": bool,
    "discovery": str,
    "discovery_fallback": str,
    "discovery_srv": str,
    "discovery_proxy": str,
    "election_timeout": int,
    "enable_pprof": bool,
    "force_new_cluster": bool,
    "heartbeat_interval": int,
    "initial_advertise_peer_urls": str,
    "initial_cluster": str,
    "initial_cluster_state": str,
    "initial_cluster_token": str,
    "key_file": str,
    "listen_client_urls": str,
    "listen_peer_urls": str,
    "log_package_levels": str,
    "max_snapshots": int,
    "max_wals": int,
    "name": str,
    "peer_ca_file": str,
    "peer_cert_file": str,
    "peer_key_file": str,
    "peer_client_cert_auth": bool,
    "peer_trusted_ca_file": str,
    "proxy": str,
    "proxy_dial_timeout": int,
    "proxy_failure_wait": int,
    "proxy_read_timeout": int,
    "proxy_refresh_interval": int,
    "proxy_write_timeout": int,
    "snapshot_count": int,
    "strict_reconfig_check": bool,
    "trusted_ca_file": str,
    "wal_dir": str,
}
"""The keys, in the order of the drop-in. The variable of each is ``ETCD_`` and the key in capitals."""

_CLOUD_CONFIG: dict[str, Schema] = {
    "ssh_authorized_keys": [str],
    "hostname": str,
    "manage_etc_hosts": str,
    "write_files": [{"path": str, "content": str, "permissions": str, "owner": str, "encoding": str}],
    "users": [
        {
            **dict.fromkeys(("name", "passwd", "gecos", "homedir", "primary_group", "shell"), str),
            **dict.fromkeys(("no_create_home", "no_user_group", "system", "no_log_init"), bool),
            "groups": [str],
            "ssh_authorized_keys": [str],
        }
    ],
    "coreos": {
        "etcd": {},  # for etcd 0.4, which this project does not use
        "etcd2": ETCD2,
        "fleet": dict.fromkeys(("public_ip", "metadata", "etcd_servers", "etcd_request_timeout"), str),
        "update": dict.fromkeys(("reboot_strategy", "group", "server"), str),
        "units": [
            {
                **dict.fromkeys(("name", "content", "command"), str),
                **dict.fromkeys(("mask", "enable", "runtime"), bool),
                "drop_ins": [{"name": str, "content": str}],
            }
        ],
    },
}
_COMMANDS = (
    "start",
    "stop",
    "reload",
    "restart",
    "try-restart",
    "reload-or-restart",
    "reload-or-try-restart",
)
_TRUE, _FALSE = ("true", "yes", "on", "y"), ("false", "no", "off", "n")


@dataclass(frozen=True)
class Applied:
    """What coreos-cloudinit does: it writes files (content and mode, by path), then runs the units' commands."""

    hostname: str = ""
    files: dict[str, tuple[str, int]] = field(default_factory=dict)
    commands: tuple[tuple[str, str], ...] = ()
    keys: dict[str, Any] = field(default_factory=dict)
    """The whole document, with typed values."""


def read(document: bytes, addresses: Mapping[str, str] | None = None) -> Applied:
    """Read a document. ``addresses`` has ``private_ipv4`` and the like. Raises ValueError if the document is wrong."""
    text = (gzip.decompress(document) if document.startswith(b"\x1f\x8b") else document).decode()
    if text.split("\n", 1)[0].rstrip() != "#cloud-config":
        raise ValueError("no #cloud-config")
    for name, address in (addresses or {}).items():
        text = re.sub(rf"([^\\]|^)\${name}", rf"\g<1>{address}", text)
        text = text.replace(f"\\${name}", f"${name}")
    parameters = _typed(yaml.compose(text, Loader=_LOADER), _CLOUD_CONFIG, "")
    coreos = parameters.get("coreos", {})
    files: dict[str, tuple[str, int]] = {}
    for entry in parameters.get("write_files", []):
        if entry.get("encoding"):
            raise ValueError(f"{entry['path']} is encoded")
        files[entry["path"]] = entry.get("content", ""), int(entry.get("permissions") or "0644", 8)
    cloudinit = {"name": "20-cloudinit.conf", "content": drop_in(coreos.get("etcd2", {}))}
    units = [
        *coreos.get("units", []),
        {"name": "etcd2.service", "runtime": True, "drop_ins": [cloudinit]},
    ]
    commands = tuple((unit["command"], unit["name"]) for unit in units if unit.get("command"))
    if unsupported := [command for command, _ in commands if command not in _COMMANDS]:
        raise ValueError(f"unsupported systemd command {unsupported[0]}")
    for unit in units:
        files |= _placed(unit)
    return Applied(parameters.get("hostname", ""), files, commands, parameters)


def _placed(unit: Mapping[str, Any]) -> dict[str, tuple[str, int]]:
    """The files of a unit: the unit and its drop-ins, without empty ones."""
    path = f"/{'run' if unit.get('runtime') else 'etc'}/systemd/system/{unit['name']}"
    contents = {path: unit.get("content", "")}
    contents |= {f"{path}.d/{its['name']}": its["content"] for its in unit.get("drop_ins", [])}
    return {path: (content, 0o644) for path, content in contents.items() if content}


def drop_in(etcd2: Mapping[str, Any]) -> str:
    """The content of ``20-cloudinit.conf``. Nothing is escaped. Values that are zero, false or empty are left out."""
    lines = [
        f'Environment="ETCD_{name.upper()}={str(etcd2[name]).lower() if ETCD2[name] is bool else etcd2[name]}"\n'
        for name in ETCD2
        if etcd2.get(name)
    ]
    return "".join(["[Service]\n", *lines]) if lines else ""


def _typed(node: yaml.Node | None, schema: Schema, path: str) -> Any:
    if node is None or node.tag == "tag:yaml.org,2002:null":
        return {} if isinstance(schema, dict) else [] if isinstance(schema, list) else schema()
    if isinstance(schema, dict) and isinstance(node, yaml.MappingNode):
        values: dict[str, Any] = {}
        for key, value in node.value:
            name = key.value.replace("-", "_")
            if name not in schema or name in values:
                raise ValueError(f"{path}.{name} is unknown, or there twice")
            values[name] = _typed(value, schema[name], f"{path}.{name}")
        return values
    if isinstance(schema, list) and isinstance(node, yaml.SequenceNode):
        return [_typed(inner, schema[0], f"{path}[]") for inner in node.value]
    if schema is str and isinstance(node, yaml.ScalarNode):
        return node.value  # as it is written, even if it looks like a number
    if schema is int and node.tag == "tag:yaml.org,2002:int":
        return int(node.value, 0)
    if schema is bool and isinstance(node, yaml.ScalarNode) and node.value.lower() in (*_TRUE, *_FALSE):
        return node.value.lower() in _TRUE
    raise ValueError(f"{path} has another type")


# --- the program ---------------------------------------------------------------------------------------


def apply(applied: Applied) -> None:
    """Write the files, and run the commands."""
    for path, (content, mode) in applied.files.items():
        written = Path(path)
        written.parent.mkdir(parents=True, exist_ok=True)
        written.write_text(content, encoding="utf-8", newline="")
        written.chmod(mode)
    subprocess.run(["systemctl", "daemon-reload"], check=True)
    for command, unit in applied.commands:
        sys.stderr.write(f'Calling unit command "{command}" on "{unit}"\n')
        subprocess.run(["systemctl", command, unit], check=False)


def main(arguments: Sequence[str]) -> None:
    """Apply the document in ``--from-file=FILE``. The addresses are variables, as in ``/etc/environment``.

    If it is a script, systemd runs it without these variables, and this program does not wait (``system/systemd.go``).
    """
    (argument,) = arguments
    path = Path(argument.removeprefix("--from-file="))
    if path.read_bytes().startswith(b"#!"):
        subprocess.run(["systemd-run", "--no-block", "/bin/bash", str(path)], check=True)
        return
    names = ("private_ipv4", "public_ipv4")
    addresses = {name: os.environ.get(f"COREOS_{name.upper()}", "") for name in names}
    apply(read(path.read_bytes(), addresses))


if __name__ == "__main__":
    main(sys.argv[1:])
