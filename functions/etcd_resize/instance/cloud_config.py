"""Parse the user's ``#cloud-config``, to refuse the mistakes that no instance could report.

The document is never changed.
"""

from __future__ import annotations

from collections.abc import Iterator

import yaml

from etcd_resize.errors import InvalidRequest
from etcd_resize.model.formats.text import decode_text

MAX_NESTING_DEPTH = 50
"""How deeply a document may be nested. This is several times what users write."""
MAX_NODES = 5_000
"""How many keys and values a document may have. This is several times what users write, and such a document is
still parsed within a second."""
_COREOS_KEYS = {
    "": "coreos hostname manage_etc_hosts ssh_authorized_keys users write_files",
    "coreos": "etcd etcd2 flannel fleet locksmith oem units update",
    "coreos.etcd2": """advertise_client_urls ca_file cert_file client_cert_auth cors data_dir debug discovery
        discovery_fallback discovery_proxy discovery_srv election_timeout enable_pprof force_new_cluster
        heartbeat_interval initial_advertise_peer_urls initial_cluster initial_cluster_state initial_cluster_token
        key_file listen_client_urls listen_peer_urls log_package_levels max_snapshots max_wals name peer_ca_file
        peer_cert_file peer_client_cert_auth peer_key_file peer_trusted_ca_file proxy proxy_dial_timeout
        proxy_failure_wait proxy_read_timeout proxy_refresh_interval proxy_write_timeout snapshot_count
        strict_reconfig_check trusted_ca_file wal_dir""",
    "coreos.units": "command content drop_ins enable mask name runtime",
    "coreos.units.drop_ins": "content name",
    "write_files": "content encoding owner path permissions",
    "users": """coreos_ssh_import_github coreos_ssh_import_github_users coreos_ssh_import_url gecos groups homedir name
        no_create_home no_log_init no_user_group passwd primary_group shell ssh_authorized_keys system""",
}
"""The keys that coreos-cloudinit knows in each section of a document (see its folder ``config``). It treats a
hyphen as an underscore."""


class _LimitedLoader(yaml.SafeLoader):
    """A YAML loader that stops as soon as a document exceeds the limits, without parsing the rest."""

    levels = values = 0

    def compose_node(self, parent: yaml.Node | None, index: yaml.Node | int | None) -> yaml.Node:
        self.levels += 1
        self.values += 1
        if self.levels > MAX_NESTING_DEPTH or self.values > MAX_NODES:
            raise InvalidRequest(
                f"BaseUserData is nested deeper than {MAX_NESTING_DEPTH} levels, or has more than {MAX_NODES} keys and"
                " values"
            )
        composed = super().compose_node(parent, index)
        self.levels -= 1
        return composed


def parse_yaml(config: bytes) -> yaml.Node | None:
    """Parse a ``#cloud-config`` document, and return its root YAML node.

    Raises InvalidRequest if the YAML is invalid, is too large, or is not a mapping.
    """
    try:
        root: yaml.Node | None = yaml.compose(decode_text(config), Loader=_LimitedLoader)
    except UnicodeError as error:
        raise InvalidRequest(f"BaseUserData {error}") from error
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark
        where = f"line {mark.line + 1}" if mark else "its end"
        raise InvalidRequest(
            f"BaseUserData is not valid YAML at {where}: {error.problem or error}. Look for a tab, or a second ---"
        ) from error
    except (yaml.YAMLError, RecursionError, ValueError) as error:
        raise InvalidRequest(f"BaseUserData is not valid YAML: {error}") from error

    if root is not None and not root.tag.endswith(":null") and not isinstance(root, yaml.MappingNode):
        raise InvalidRequest("BaseUserData must be a mapping of keys after #cloud-config")
    return root


def find_keys_ignored_by_coreos(nodes: list[yaml.Node | None], section: str = "") -> Iterator[str]:
    """Yield an error message for each section with keys that coreos-cloudinit would ignore.

    coreos-cloudinit itself reports such keys only in its log.
    """
    lists = (node.value if isinstance(node, yaml.SequenceNode) else [node] for node in dict.fromkeys(nodes))
    mappings = dict.fromkeys(
        entry for entries in lists for entry in entries if isinstance(entry, yaml.MappingNode)
    )
    values: dict[str, list[yaml.Node | None]] = {}
    for key, value in (pair for mapping in mappings for pair in mapping.value):
        values.setdefault(key.value if isinstance(key, yaml.ScalarNode) else "?", []).append(value)

    if unknown := [
        key for key in values if key.replace("-", "_") not in ("<<", *_COREOS_KEYS[section].split())
    ]:
        remedy = (
            "write them as Environment= in a drop-in of etcd2.service"
            if "etcd2" in section
            else "remove them"
        )
        where = f" in {section}" if section else ""
        yield f"BaseUserData has {', '.join(unknown)}{where}, which coreos-cloudinit would ignore: {remedy}"

    for key, child_nodes in values.items():
        if (path := f"{section}.{key}".replace("-", "_").removeprefix(".")) in _COREOS_KEYS and path:
            yield from find_keys_ignored_by_coreos(child_nodes, path)
