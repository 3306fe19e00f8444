"""Reads the user's own ``#cloud-config``, only to refuse what no instance could report. No document is changed."""

from __future__ import annotations

from collections.abc import Iterator

import yaml

from etcd_resize.errors import InvalidRequest

MOST_LEVELS, MOST_VALUES = 50, 5_000
"""How deep a document may be nested, and how many keys and values it may have. This is several times what people write,
and is read within a second."""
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
"""The keys that coreos-cloudinit knows in each part of a document (see its folder ``config``). It reads - as _."""


class _Loader(yaml.SafeLoader):
    """Stops at a document that is past the limits, before it is read to its end."""

    levels = values = 0

    def compose_node(self, parent: yaml.Node | None, index: int) -> yaml.Node | None:
        self.levels += 1
        self.values += 1
        if self.levels > MOST_LEVELS or self.values > MOST_VALUES:
            raise InvalidRequest(
                f"BaseUserData is nested deeper than {MOST_LEVELS} levels, or has more than {MOST_VALUES} keys and"
                " values"
            )
        composed = super().compose_node(parent, index)
        self.levels -= 1
        return composed


def read(config: bytes) -> yaml.Node | None:
    """The root of the document. Raises InvalidRequest for invalid YAML, and for anything but a mapping."""
    try:
        root: yaml.Node | None = yaml.compose(config.decode(), Loader=_Loader)
    except UnicodeDecodeError as problem:
        raise InvalidRequest(f"BaseUserData is not UTF-8 at byte {problem.start}") from problem
    except yaml.MarkedYAMLError as problem:
        mark = problem.problem_mark
        where = f"line {mark.line + 1}" if mark else "its end"
        raise InvalidRequest(
            f"BaseUserData is not valid YAML at {where}: {problem.problem or problem}. Look for a tab, or a second ---"
        ) from problem
    except (yaml.YAMLError, RecursionError, ValueError) as problem:
        raise InvalidRequest(f"BaseUserData is not valid YAML: {problem}") from problem
    if root is not None and not root.tag.endswith(":null") and not isinstance(root, yaml.MappingNode):
        raise InvalidRequest("BaseUserData must be a mapping of keys after #cloud-config")
    return root


def ignored_by_coreos(nodes: list[yaml.Node | None], part: str = "") -> Iterator[str]:
    """An error message for each part with keys that coreos-cloudinit would ignore. Only its log would say so."""
    lists = (node.value if isinstance(node, yaml.SequenceNode) else [node] for node in dict.fromkeys(nodes))
    mappings = dict.fromkeys(
        entry for entries in lists for entry in entries if isinstance(entry, yaml.MappingNode)
    )
    values: dict[str, list[yaml.Node | None]] = {}
    for key, value in (pair for mapping in mappings for pair in mapping.value):
        values.setdefault(key.value if isinstance(key, yaml.ScalarNode) else "?", []).append(value)
    if unknown := [key for key in values if key.replace("-", "_") not in ("<<", *_COREOS_KEYS[part].split())]:
        instead = (
            "write them as Environment= in a drop-in of etcd2.service" if "etcd2" in part else "remove them"
        )
        where = f" in {part}" if part else ""
        yield f"BaseUserData has {', '.join(unknown)}{where}, which coreos-cloudinit would ignore: {instead}"
    for key, inner in values.items():
        if (path := f"{part}.{key}".replace("-", "_").removeprefix(".")) in _COREOS_KEYS and path:
            yield from ignored_by_coreos(inner, path)
