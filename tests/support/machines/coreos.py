"""Reimplement the parts of coreos-cloudinit that a member needs: parse a document, and optionally apply it.

The code follows the Go source: ``config/config.go``, ``config/etcd2.go``, ``system/env.go`` and
``initialize/config.go``. However, a key that coreos-cloudinit would ignore is an error here.

The program runs in a Debian machine that simulates CoreOS, so it uses only the standard library and yaml. There,
``coreos-cloudinit --from-file=FILE`` writes the files, reloads systemd, and runs the units' commands one by one.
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
"""The libyaml loader if it is installed, because Go's yaml package is a port of libyaml."""

ETCD2_SCHEMA: dict[str, Schema] = {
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
"""The keys of the section etcd2, in the order of the drop-in. Each key's variable is ``ETCD_`` plus the key in
capitals."""

_CLOUD_CONFIG_SCHEMA: dict[str, Schema] = {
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
        "etcd": {},  # This section is for etcd 0.4, which this project does not use.
        "etcd2": ETCD2_SCHEMA,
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
class CloudConfig:
    """A parsed document: the files to write (content and mode, by path), and the unit commands to run afterwards."""

    hostname: str = ""
    files: dict[str, tuple[str, int]] = field(default_factory=dict)
    commands: tuple[tuple[str, str], ...] = ()
    keys: dict[str, Any] = field(default_factory=dict)
    """The whole document, with typed values."""


def parse_cloud_config(document: bytes, addresses: Mapping[str, str] | None = None) -> CloudConfig:
    """Parse a document, and raise ValueError if it is invalid.

    ``addresses`` holds the values of substitutions such as ``private_ipv4``.
    """
    text = (gzip.decompress(document) if document.startswith(b"\x1f\x8b") else document).decode()
    if text.split("\n", 1)[0].rstrip() != "#cloud-config":
        raise ValueError("no #cloud-config")
    for name, address in (addresses or {}).items():
        text = re.sub(rf"([^\\]|^)\${name}", rf"\g<1>{address}", text)
        text = text.replace(f"\\${name}", f"${name}")
    parameters = _convert_node(yaml.compose(text, Loader=_LOADER), _CLOUD_CONFIG_SCHEMA, "")
    coreos = parameters.get("coreos", {})
    files: dict[str, tuple[str, int]] = {}
    for entry in parameters.get("write_files", []):
        if entry.get("encoding"):
            raise ValueError(f"{entry['path']} is encoded")
        files[entry["path"]] = entry.get("content", ""), int(entry.get("permissions") or "0644", 8)
    cloudinit = {"name": "20-cloudinit.conf", "content": render_etcd2_drop_in(coreos.get("etcd2", {}))}
    units = [
        *coreos.get("units", []),
        {"name": "etcd2.service", "runtime": True, "drop_ins": [cloudinit]},
    ]
    commands = tuple((unit["command"], unit["name"]) for unit in units if unit.get("command"))
    if unsupported := [command for command, _ in commands if command not in _COMMANDS]:
        raise ValueError(f"unsupported systemd command {unsupported[0]}")
    for unit in units:
        files |= _build_unit_files(unit)
    return CloudConfig(parameters.get("hostname", ""), files, commands, parameters)


def _build_unit_files(unit: Mapping[str, Any]) -> dict[str, tuple[str, int]]:
    """Return the files of a unit and its drop-ins by path, leaving out empty ones."""
    path = f"/{'run' if unit.get('runtime') else 'etc'}/systemd/system/{unit['name']}"
    contents = {path: unit.get("content", "")}
    contents |= {f"{path}.d/{entry['name']}": entry["content"] for entry in unit.get("drop_ins", [])}
    return {path: (content, 0o644) for path, content in contents.items() if content}


def render_etcd2_drop_in(etcd2: Mapping[str, Any]) -> str:
    """Render ``20-cloudinit.conf``. Nothing is escaped, and values that are zero, false or empty are left out."""
    lines = [
        f'Environment="ETCD_{name.upper()}={str(etcd2[name]).lower() if ETCD2_SCHEMA[name] is bool else etcd2[name]}"\n'
        for name in ETCD2_SCHEMA
        if etcd2.get(name)
    ]
    return "".join(["[Service]\n", *lines]) if lines else ""


def _convert_node(node: yaml.Node | None, schema: Schema, path: str) -> Any:
    """Convert a YAML node to the types of the schema, and raise ValueError if it does not match."""
    if node is None or node.tag == "tag:yaml.org,2002:null":
        return {} if isinstance(schema, dict) else [] if isinstance(schema, list) else schema()
    if isinstance(schema, dict) and isinstance(node, yaml.MappingNode):
        values: dict[str, Any] = {}
        for key, value in node.value:
            name = key.value.replace("-", "_")
            if name not in schema or name in values:
                raise ValueError(f"{path}.{name} is unknown, or there twice")
            values[name] = _convert_node(value, schema[name], f"{path}.{name}")
        return values
    if isinstance(schema, list) and isinstance(node, yaml.SequenceNode):
        return [_convert_node(inner, schema[0], f"{path}[]") for inner in node.value]
    if schema is str and isinstance(node, yaml.ScalarNode):
        return node.value  # Keep the text as it is written, even if it looks like a number.
    if schema is int and node.tag == "tag:yaml.org,2002:int":
        return int(node.value, 0)
    if schema is bool and isinstance(node, yaml.ScalarNode) and node.value.lower() in (*_TRUE, *_FALSE):
        return node.value.lower() in _TRUE
    raise ValueError(f"{path} has another type")


# --- the program ---------------------------------------------------------------------------------------


def apply_cloud_config(config: CloudConfig) -> None:
    """Write the files, reload systemd, and run the unit commands."""
    for path, (content, mode) in config.files.items():
        written = Path(path)
        written.parent.mkdir(parents=True, exist_ok=True)
        written.write_text(content, encoding="utf-8", newline="")
        written.chmod(mode)
    subprocess.run(["systemctl", "daemon-reload"], check=True)
    for command, unit in config.commands:
        sys.stderr.write(f'Calling unit command "{command}" on "{unit}"\n')
        subprocess.run(["systemctl", command, unit], check=False)


def main(arguments: Sequence[str]) -> None:
    """Apply the document in ``--from-file=FILE``, with the addresses from the variables of ``/etc/environment``.

    If the document is a script, systemd runs it without these variables, and this program does not wait for it
    (``system/systemd.go``).
    """
    (argument,) = arguments
    path = Path(argument.removeprefix("--from-file="))
    if path.read_bytes().startswith(b"#!"):
        subprocess.run(["systemd-run", "--no-block", "/bin/bash", str(path)], check=True)
        return
    names = ("private_ipv4", "public_ipv4")
    addresses = {name: os.environ.get(f"COREOS_{name.upper()}", "") for name in names}
    apply_cloud_config(parse_cloud_config(path.read_bytes(), addresses))


if __name__ == "__main__":
    main(sys.argv[1:])
