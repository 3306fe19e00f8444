"""The dialect ``coreos-cloudinit``: CoreOS Container Linux, whose ``etcd2.service`` is configured by ``coreos.etcd2``.

coreos-cloudinit applies the document at every boot: it writes the files, makes ``20-cloudinit.conf`` of the keys, and
starts the units in their order, each to its end (``initialize/config.go``). It escapes nothing, so this module does.
docs/dialects/coreos-cloudinit.md says who needs it. Settings of etcd that are parameters of the stack, or dangerous,
are refused in the user's own document.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from types import MappingProxyType

import yaml

from etcd_resize.errors import InvalidRequest, Problems
from etcd_resize.model.cluster import scheme
from etcd_resize.model.instance import (
    AUTHORITY_FILE,
    CERTIFICATE_FILE,
    FOLDER,
    KEY_FILE,
    TUNING,
    MemberSpec,
)
from etcd_resize.userdata import documents, instance_files, user_document
from etcd_resize.userdata.instance_files import PROFILE_PATH, profile

_PROPERTIES = {variable: name for name, variable in TUNING.items()}
_LEARNERS = "ETCD_MAX_LEARNERS"
"""Each member uses its own limit when it applies the change that adds a learner. With different limits, they disagree
about who is a member (``ValidateConfigurationChange`` in etcd's ``membership/cluster.go``)."""

_WAL = "ETCD_WAL_DIR"
"""A folder for etcd's write-ahead log alone. On the instance, ``data.sh`` and a restored snapshot have it in the data
directory. If it was lost elsewhere, etcd would start a new cluster, or vote without knowing what it has agreed to."""

_LOG, _JOURNAL = "ETCD_LOG_OUTPUTS", re.compile(r"\b(?:default|stderr|stdout|journal)\b")
"""Where etcd's log goes, and which values lead to the journal. There, talk.sh reads when a new member can be added."""
_QUIET = re.compile(rf"\bETCD_LOG_LEVEL=[\"']?(?:{'|'.join(instance_files.QUIET_LEVELS)})")

_OF_THE_IMAGE = re.compile(r"/etc/(?:default/etcd|environment|os-release)|/run/metadata/\w+|/usr/.*")
"""Files of variables that the images themselves write. They have addresses or a proxy, but no settings of a member."""
SERVER = re.compile(
    r"(?<![\w.-])etcd(?:[:@][\w.:-]+)?[\"']?\s.{0,999}?(?<![\w-])--?"
    r"(?:initial-(?:cluster|advertise)|listen-(?:peer|client)-urls|advertise-client-urls|discovery|force-new-cluster)"
)
"""A command that starts an etcd, by itself or in a container."""
_PORTS = re.compile(r":(?:2379|2380)\b")
_NOTHING: Mapping[str, str] = MappingProxyType({})


def lines_of(text: str) -> list[str]:
    """The lines of a file that configures etcd, without those that are comments for systemd or a shell."""
    return [line for line in text.splitlines() if not line.lstrip().startswith(("#", ";"))]


def is_another_etcd(unit: str) -> bool:
    """Whether the text of a unit starts an etcd at the ports of the member."""
    commands = [value for key, value in instance_files.settings(unit) if key.startswith("ExecStart")]
    return any(SERVER.search(command) and _PORTS.search(command) for command in commands)


def check(text: str, where: str, spec: MemberSpec, written: Mapping[str, str] = _NOTHING) -> None:
    """Raise InvalidRequest with all that ``text``, a file that configures etcd, sets and must not.

    ``written``: the files that the user's own document writes, by their paths. ``text`` may read variables there.
    """
    if problems := [*_problems(text, where, spec), *_read_elsewhere(text, where, spec, written)]:
        raise InvalidRequest(*problems)


def _problems(text: str, where: str, spec: MemberSpec) -> Iterator[str]:
    lines = lines_of(text)
    if _sets(_LEARNERS, lines):
        yield (
            f"BaseUserData sets {_LEARNERS} in {where}, and members with different limits can disagree about who is a"
            " member: remove it there"
        )
    if _sets(_WAL, lines):
        yield separated(where)
    if _sets(_LOG, [line for line in lines if not _JOURNAL.search(line)]):
        yield (
            f"BaseUserData sends etcd's log to a file alone in {where}, and the function reads it in the journal: add"
            f" stderr to {_LOG}"
        )
    for variable, _ in spec.settings:
        if variable in _PROPERTIES and _sets(variable, lines):
            yield str(refusal(variable, where))


def read_by(text: str, written: Mapping[str, str]) -> dict[str, list[str]]:
    """The files of variables that ``text`` names for etcd, each with the files of ``written`` that match.

    Files that the images write are left out.
    """
    named = [
        value.strip("\"'").removeprefix("-")
        for key, value in instance_files.settings(text)
        if key == "EnvironmentFile"
    ]
    paths = [path for path in dict.fromkeys(named) if path and not _OF_THE_IMAGE.fullmatch(path)]
    return {path: [name for name in written if fnmatchcase(name, path)] for path in paths}


def _read_elsewhere(text: str, where: str, spec: MemberSpec, written: Mapping[str, str]) -> Iterator[str]:
    """What is wrong with the files of variables that ``text`` names."""
    read = read_by(text, written)
    for path in (path for path, names_read in read.items() if not names_read):
        yield (
            f"BaseUserData lets etcd read {path} in {where}, whose variables would win over the member's:"
            " remove it, and write your options as Environment="
        )
    for name in dict.fromkeys(name for names_read in read.values() for name in names_read):
        lines = lines_of(written[name])
        if misplaced := [
            variable
            for variable in (*spec.environment(), *instance_files.TOLD, *instance_files.NEVER, _WAL)
            if _sets(variable, lines)
        ]:
            yield (
                f"BaseUserData sets {', '.join(misplaced)} in {name}, which {where} reads, and the stack sets that"
                " itself: remove it"
            )


def _sets(variable: str, lines: Iterable[str]) -> bool:
    pattern = re.compile(rf"\b{variable}\b|(?<![\w-])--?{instance_files.flag(variable)}(?![\w-])")
    return any(map(pattern.search, lines))


def separated(where: str) -> str:
    """The sentence for a write-ahead log that ``where`` in the user's document has outside of the data directory."""
    return (
        f"BaseUserData sets {_WAL} in {where}, and etcd could start without the data that it had: remove it there, and"
        " mount one volume for all data of etcd"
    )


def refusal(variable: str, where: str) -> InvalidRequest:
    """The error message for a variable that the user's document sets in ``where``."""
    return InvalidRequest(
        f"BaseUserData sets {variable} in {where}: remove it there, and set the parameter {_PROPERTIES[variable]}"
    )


UNIT = "etcd2.service"
DROP_INS = f"/run/systemd/system/{UNIT}.d"
RESTORE_PATH = f"{DROP_INS}/99-restore.conf"
SETTINGS_PATH = f"{DROP_INS}/98-etcd-resize.conf"
"""It comes after the user's own drop-ins, so systemd takes its values. RESTORE_PATH comes last, and is deleted when
etcd has joined. It turns an old proxy into a member, because the image may have been made from one."""
RESTORED_UNIT = "etcd-resize-restored.service"
_UNITS = "/etc/systemd/system"
USUAL_DATA_DIR = "/var/lib/etcd2"
"""The data directory in the image's own ``etcd2.service``."""
LISTEN_CLIENT_URLS = "{scheme}://0.0.0.0:2379,{scheme}://0.0.0.0:4001"
"""fleet, locksmith and containers reach etcd through the loopback and the bridge, the old ones at port 4001."""

KEPT_PATH = "/var/lib/etcd-resize/user-data"
"""Where an instance keeps a document that it has fetched."""
_METADATA_URL = "http://169.254.169.254/latest"
"""EC2's metadata service."""
_TRIES, _PAUSE = 120, 5
"""The number of tries to fetch the document, and the seconds between two tries."""

_IDENTITY = (
    "ETCD_NAME",
    "ETCD_ADVERTISE_CLIENT_URLS",
    "ETCD_INITIAL_ADVERTISE_PEER_URLS",
    "ETCD_LISTEN_CLIENT_URLS",
    "ETCD_LISTEN_PEER_URLS",
    "ETCD_INITIAL_CLUSTER_TOKEN",
    "ETCD_DATA_DIR",
)
"""The variables that make the member. They replace the user's own keys in ``coreos.etcd2``."""
_GONE = frozenset(
    {
        *("discovery", "discovery-fallback", "discovery-proxy", "discovery-srv"),
        *map(instance_files.flag, instance_files.TOLD),
        *("proxy", "proxy-dial-timeout", "proxy-failure-wait", "proxy-read-timeout"),
        *("proxy-refresh-interval", "proxy-write-timeout"),
    }
)
"""Keys with which an instance would find a cluster, or become a proxy. Here, the function tells it the cluster."""
_GUARD = {"ExecStartPre": instance_files.CHECK, "ExecStartPost": instance_files.MARK}
_STARTING = ("start", "restart", "reload-or-restart")
_OTHER_ETCDS = ("etcd.service", "etcd-member.service")
_DANGEROUS = ("ETCD_CONFIG_FILE", "ETCD_FORCE_NEW_CLUSTER")
_OTHER_PROGRAMS_FLAGS = ("ETCD_NAME", "ETCD_PROXY")
"""``docker run --name``, ``curl --proxy``: in a unit these flags need not be etcd's."""
_ETCD = re.compile(r"[@+!:-]*(?:/\S*/)?etcd2?(?:\s|$)")
"""How ``ExecStart=`` begins if etcd itself is started."""
_KEYS: Mapping[str, frozenset[str]] = {
    "": frozenset({"coreos", "hostname", "manage_etc_hosts", "ssh_authorized_keys", "users", "write_files"}),
    "coreos": frozenset({"etcd", "etcd2", "flannel", "fleet", "locksmith", "oem", "units", "update"}),
    "coreos.etcd2": frozenset(
        {
            *(
                "advertise_client_urls",
                "ca_file",
                "cert_file",
                "client_cert_auth",
                "cors",
                "data_dir",
                "debug",
            ),
            *("discovery", "discovery_fallback", "discovery_proxy", "discovery_srv", "election_timeout"),
            *("enable_pprof", "force_new_cluster", "heartbeat_interval", "initial_advertise_peer_urls"),
            *("initial_cluster", "initial_cluster_state", "initial_cluster_token", "key_file"),
            *(
                "listen_client_urls",
                "listen_peer_urls",
                "log_package_levels",
                "max_snapshots",
                "max_wals",
                "name",
            ),
            *(
                "peer_ca_file",
                "peer_cert_file",
                "peer_client_cert_auth",
                "peer_key_file",
                "peer_trusted_ca_file",
            ),
            *("proxy", "proxy_dial_timeout", "proxy_failure_wait", "proxy_read_timeout"),
            *("proxy_refresh_interval", "proxy_write_timeout", "snapshot_count", "strict_reconfig_check"),
            *("trusted_ca_file", "wal_dir"),
            *(
                instance_files.flag(name).replace("-", "_") for name in TUNING.values()
            ),  # these are refused later
        }
    ),
    "coreos.units": frozenset({"command", "content", "drop_ins", "enable", "mask", "name", "runtime"}),
    "drop-ins": frozenset({"content", "name"}),
    "write_files": frozenset({"content", "encoding", "owner", "path", "permissions"}),
    "users": frozenset(
        {
            *("coreos_ssh_import_github", "coreos_ssh_import_github_users", "coreos_ssh_import_url", "gecos"),
            *("groups", "homedir", "name", "no_create_home", "no_log_init", "no_user_group", "passwd"),
            *("primary_group", "shell", "ssh_authorized_keys", "system"),
        }
    ),
}
"""The keys that coreos-cloudinit knows in each part of a document (see its folder ``config``)."""
_PLACEHOLDER = re.compile(r"\\*\$(?:public|private)_ipv[46]")
"""coreos-cloudinit replaces this in the document's text, before it reads the YAML."""


def render(spec: MemberSpec, base: bytes) -> bytes:
    """The ``#cloud-config`` document, ASCII, with the user's own ``base`` in it.

    Raises InvalidRequest for a ``base`` that cannot be merged, and for a spec that brings its own etcd.
    """
    if spec.release or spec.image:
        name = "EtcdRelease" if spec.release else "EtcdImage"
        raise InvalidRequest(
            f"{name} does not work with Dialect=coreos-cloudinit: leave it empty. The image's {UNIT} runs its own etcd"
        )
    root = documents.compose(base, _spelling) if base else documents.mapping()
    _check_placeholders(root, base.decode())
    coreos = _mapping(root, "coreos")
    etcd2 = _mapping(coreos, "etcd2", "coreos.")
    texts = _configuring(root, coreos)
    if not spec.accepted:
        _check(root, coreos, etcd2, texts, spec)
    data_dir = spec.data_dir or _data_dir(texts.values()) or _text(_find(etcd2, "data-dir")) or USUAL_DATA_DIR
    environment = _environment(spec)
    identity = {name: environment[name] for name in _IDENTITY if name in environment}
    keys = {instance_files.flag(name): instance_files.escaped(value) for name, value in identity.items()}
    # a 20-cloudinit.conf in /etc would hide the one of these keys, and the user's drop-ins could have other values
    settings = {"ETCD_NAME": spec.identity.name, "ETCD_DISCOVERY": ""}
    settings |= (
        {**dict.fromkeys(instance_files.NEVER, ""), **identity, "ETCD_DATA_DIR": data_dir} if texts else {}
    )
    settings |= {name: value for name, value in environment.items() if name not in _IDENTITY}
    settings["NO_PROXY"] = "*"  # etcd would send its traffic for other members to a proxy of the instance
    if any(_QUIET.search(line) for text in texts.values() for line in lines_of(text)):
        settings["ETCD_LOG_LEVEL"] = "info"
    waits = ("[Unit]", f"ConditionPathExists={instance_files.JOIN_FILE}", "StartLimitIntervalSec=0")
    # the old systemd of these images has this limit here
    again = ("[Service]", "StartLimitInterval=0", "Restart=on-failure", "RestartSec=1")
    # etcd has started when it has all data. systemd 228 and older do not know "infinity"
    service_lines = ("TimeoutStartSec=0", f"EnvironmentFile={instance_files.JOIN_FILE}")
    # root runs them. The old systemd has only this way
    guard = ("PermissionsStartOnly=true", *(f"{key}={' '.join(words)}" for key, words in _GUARD.items()))
    files = {
        RESTORE_PATH: _restore(identity, data_dir),
        # coreos-cloudinit knows only the keys of etcd 2, and drops a false or a 0
        SETTINGS_PATH: _lines(*waits, *again, *service_lines, *guard, *instance_files.assignments(settings)),
        PROFILE_PATH: profile(spec),
        **instance_files.files(spec, UNIT, data_dir),
        **{f"{_UNITS}/{name}": text for name, text in instance_files.units(spec, ["true"]).items()},
    }
    root = _replaced(
        root,
        {
            "coreos": _replaced(
                coreos,
                {"etcd2": _replaced(etcd2, keys, _GONE), "units": _units(coreos, spec)},
            ),
            "write_files": _files(root, files),
        },
    )
    document = documents.dump(root)
    if b"_ipv" in document:
        _check_placeholders(documents.compose(document, _spelling), document.decode())
    return document


def configuring(base: bytes) -> str:
    """The part of the user's own document that configures ``etcd2.service``."""
    root = documents.compose(base, _spelling)
    coreos = _mapping(root, "coreos")
    keys = [key for key, _ in documents.pairs(_mapping(coreos, "etcd2", "coreos."))]
    lines = [line for text in _configuring(root, coreos).values() for line in lines_of(text)]
    return "\n".join([*keys, *lines])


def fetching(url: str, sha256: str) -> bytes:
    """A short script for UserData that fetches the document, checks it, and gives it to coreos-cloudinit.

    ``sha256`` in hexadecimal: another document is refused. It tries for at least ten minutes. It keeps the document,
    because coreos-cloudinit runs the script at every boot, and the URL expires.

    For a document in a file, coreos-cloudinit has the addresses for ``$private_ipv4`` from its environment alone
    (https://github.com/coreos/bugs/issues/1865): they are in ``/etc/environment``, or EC2 is asked for them.
    """
    return _lines(
        "#!/bin/bash",
        "set -eu",
        "umask 077",
        f"document={KEPT_PATH}",
        f'right() {{ echo "{sha256}  $document" | sha256sum --check --status -; }}',
        'if ! [ -e "$document" ] || ! right; then',
        '  mkdir -p "${document%/*}"',
        f"  tries={_TRIES}",
        "  until curl --fail --silent --show-error --location --max-time 60"
        f' --output "$document" {shlex.quote(url)}; do',
        '    tries=$((tries - 1)); [ "$tries" -gt 0 ] || exit 1',
        f"    sleep {_PAUSE}",
        "  done",
        '  right || { echo "what was fetched has another sha256" >&2; exit 1; }',
        "fi",
        "set -a",
        "eval \"$(grep -s '^COREOS_[A-Z0-9_]*=[0-9a-f.:]*$' /etc/environment)\"",
        'if [ -z "${COREOS_PRIVATE_IPV4:-}" ] && grep --quiet "[$]p[a-z]*_ipv4" "$document"; then',
        "  token=$(curl --fail --silent --max-time 5 --request PUT"
        f' --header "X-aws-ec2-metadata-token-ttl-seconds: 60" {_METADATA_URL}/api/token || :)',
        '  address() { curl --fail --silent --max-time 5 --header "X-aws-ec2-metadata-token: $token"'
        f" {_METADATA_URL}/meta-data/$1-ipv4 || :; }}",
        "  COREOS_PRIVATE_IPV4=$(address local) COREOS_PUBLIC_IPV4=$(address public)",
        '  [ -n "$COREOS_PRIVATE_IPV4" ] || { echo "no address to fill in" >&2; exit 1; }',
        "fi",
        "set +a",
        'coreos-cloudinit --from-file="$document"',
    ).encode()


# --- the stack's part --------------------------------------------------------------------------------------


def _environment(spec: MemberSpec) -> dict[str, str]:
    environment = {
        **spec.environment(),
        "ETCD_LISTEN_CLIENT_URLS": LISTEN_CLIENT_URLS.format(scheme=scheme(tls=spec.identity.tls)),
        **dict(spec.settings),
    }
    if not spec.data_dir:
        del environment["ETCD_DATA_DIR"]  # the unit or the user's keys have it
    for name, value in environment.items():
        if _PLACEHOLDER.search(value):
            raise InvalidRequest(
                f"coreos-cloudinit would replace an address in {name}: call no member $private_ipv4"
            )
    return environment


def _restore(identity: Mapping[str, str], data_dir: str) -> str:
    """The drop-in with which an instance of any image joins.

    Its values replace those of an old ``20-cloudinit.conf``.
    """
    if not re.fullmatch(r"(/[A-Za-z0-9._-]+)+", data_dir):
        raise InvalidRequest(
            f"the data directory {data_dir!r} must be an absolute path of letters, digits, dots and dashes"
        )
    return _lines(
        "[Service]",
        f"ExecStartPre=/usr/bin/rm -rf {data_dir}/proxy",
        *instance_files.assignments({"ETCD_NAME": identity["ETCD_NAME"], "ETCD_DISCOVERY": ""}),
    )


def _restored(spec: MemberSpec) -> str:
    """The unit that removes that drop-in when the member is healthy. etcd goes on running."""
    shown = {"cacert": AUTHORITY_FILE, "cert": CERTIFICATE_FILE, "key": KEY_FILE} if spec.authority else {}
    options = "".join(f"--{flag} {FOLDER}/{file} " for flag, file in shown.items())
    options += f"--noproxy {spec.identity.address} "
    return _lines(
        "[Unit]",
        "Description=Remove 99-restore.conf once etcd is a member",
        "",
        "[Service]",  # not oneshot, because coreos-cloudinit would wait for its end
        'ExecStart=/bin/sh -c "'
        f"until curl --fail --silent --max-time 5 --output /dev/null {options}{spec.identity.client_url}/health;"
        f' do sleep 1; done; rm -f {RESTORE_PATH}; systemctl daemon-reload"',
    )


def _lines(*lines: str) -> str:
    return "\n".join([*lines, ""])


# --- the user's document --------------------------------------------------------------------------------


def _spelling(key: str) -> str:
    """coreos-cloudinit reads ``-`` in a key as ``_`` (``config/config.go``)."""
    return key.replace("-", "_")


def _find(mapping: yaml.MappingNode, name: str) -> yaml.Node | None:
    return next((value for key, value in documents.pairs(mapping) if _spelling(key) == _spelling(name)), None)


def _replaced(
    mapping: yaml.MappingNode, new: Mapping[str, documents.Value], removed_keys: frozenset[str] = frozenset()
) -> yaml.MappingNode:
    return documents.replaced(mapping, new, removed_keys, _spelling)


def _text(value_node: yaml.Node | None) -> str:
    return (
        value_node.value
        if isinstance(value_node, yaml.ScalarNode) and not documents.is_null(value_node)
        else ""
    )


def _mapping(parent: yaml.MappingNode, name: str, path: str = "") -> yaml.MappingNode:
    """The mapping under that key, which may be missing or null."""
    if documents.merges(parent):
        raise InvalidRequest(f"BaseUserData brings keys beside {path}{name} with <<: write them out there")
    value_node = _find(parent, name)
    if value_node is None or documents.is_null(value_node):
        return documents.mapping()
    if not isinstance(value_node, yaml.MappingNode):
        raise InvalidRequest(f"BaseUserData's {path}{name} must be a mapping of keys")
    if documents.merges(value_node):
        raise InvalidRequest(f"BaseUserData brings keys into {path}{name} with <<: write them out there")
    return value_node


def _entries(parent: yaml.MappingNode, name: str, key_name: str) -> list[tuple[yaml.MappingNode, str]]:
    """The mappings in the list under that key, each with its value of ``key_name``. The list may be missing or null."""
    value_node = _find(parent, name)
    if value_node is None or documents.is_null(value_node):
        return []
    if not isinstance(value_node, yaml.SequenceNode):
        raise InvalidRequest(f"BaseUserData's {name} must be a list")
    entries: list[tuple[yaml.MappingNode, str]] = []
    for entry in value_node.value:
        if not isinstance(entry, yaml.MappingNode) or documents.merges(entry):
            raise InvalidRequest(f"BaseUserData's {name} must be a list of mappings without <<")
        if not (its := _text(_find(entry, key_name))):
            raise InvalidRequest(f"BaseUserData's {name} has an entry without a {key_name}: add one")
        entries.append((entry, its))
    return entries


def _units(coreos: yaml.MappingNode, spec: MemberSpec) -> Sequence[documents.Value]:
    """The stack's units, then the user's in their order, because those may wait for etcd.

    If the user has ``etcd2.service``, it stays.
    """
    units: dict[str, documents.Value] = {
        name: _replaced(unit, {"command": "start"})
        if name == UNIT and not _text(_find(unit, "command"))
        else unit
        for unit, name in _entries(coreos, "units", "name")
    }
    units.setdefault(UNIT, {"name": UNIT, "command": "start"})
    return [
        *({"name": name, "command": "start"} for name in instance_files.STARTED),
        *units.values(),
        {"name": RESTORED_UNIT, "runtime": True, "command": "start", "content": _restored(spec)},
    ]


def _files(root: yaml.MappingNode, stack_files: Mapping[str, str]) -> Sequence[documents.Value]:
    """The user's files in their order, then the stack's."""
    return [
        *(entry for entry, _ in _entries(root, "write_files", "path")),
        *({"path": path, "permissions": "0644", "content": content} for path, content in stack_files.items()),
    ]


def _written(root: yaml.MappingNode) -> dict[str, str]:
    """The files that the document writes as plain text, by their paths."""
    files = _entries(root, "write_files", "path")
    return {
        path: _text(_find(file_node, "content"))
        for file_node, path in files
        if not _text(_find(file_node, "encoding"))
    }


def _configuring(root: yaml.MappingNode, coreos: yaml.MappingNode) -> dict[str, str]:
    """The texts that configure ``etcd2.service``, by their names in error messages."""
    texts_found: dict[str, str] = {}
    for unit, name in _entries(coreos, "units", "name"):
        if name == UNIT:
            texts_found[UNIT] = _text(_find(unit, "content"))
            texts_found |= {
                its: _text(_find(drop_in_node, "content"))
                for drop_in_node, its in _entries(unit, "drop-ins", "name")
            }
    texts_found |= {path: text for path, text in _written(root).items() if f"/systemd/system/{UNIT}" in path}
    return {where: text for where, text in texts_found.items() if text}


def _data_dir(texts: Iterable[str]) -> str:
    """The data directory in the user's own drop-ins. It may be on a volume."""
    variables = [
        value for text in texts for key, value in instance_files.settings(text) if key == "Environment"
    ]
    named = [match[1] for value in variables for match in re.finditer(r"\bETCD_DATA_DIR=([^\s\"']*)", value)]
    return named[-1] if named else ""


# --- checks ------------------------------------------------------------------------------------


def _check(
    root: yaml.MappingNode,
    coreos: yaml.MappingNode,
    etcd2: yaml.MappingNode,
    texts: Mapping[str, str],
    spec: MemberSpec,
) -> None:
    """Raise InvalidRequest with all that would be ignored, or would change what makes the member.

    ``texts`` configure etcd.
    """
    if any(name == instance_files.STARTED[0] for _, name in _entries(coreos, "units", "name")):
        raise InvalidRequest(user_document.MADE)
    problems_found = Problems()
    problems_found.found += [
        *_unknown(root, coreos, etcd2),
        *_wrong_keys(coreos, etcd2, spec),
        *_wrong_units(coreos),
        *_wrong_files(root, spec),
    ]
    written = _written(root)
    for where, text in texts.items():
        with problems_found:
            check(text, where, spec, written)
        problems_found.found += _wrong_settings(text, where, spec)
    problems_found.refuse()


def _unknown(root: yaml.MappingNode, coreos: yaml.MappingNode, etcd2: yaml.MappingNode) -> Iterator[str]:
    """Keys that coreos-cloudinit would ignore. Only its log would say so."""
    units = [unit for unit, _ in _entries(coreos, "units", "name")]
    parts = {
        "": [root],
        "coreos": [coreos],
        "coreos.etcd2": [etcd2],
        "coreos.units": units,
        "drop-ins": [
            drop_in_node for unit in units for drop_in_node, _ in _entries(unit, "drop-ins", "name")
        ],
        "write_files": [entry for entry, _ in _entries(root, "write_files", "path")],
        "users": [entry for entry, _ in _entries(root, "users", "name")],
    }
    for part, mappings in parts.items():
        keys = dict.fromkeys(key for mapping_node in mappings for key, _ in documents.pairs(mapping_node))
        if unknown := [key for key in keys if _spelling(key) not in _KEYS[part]]:
            instead = (
                f"write them as Environment= in a drop-in of {UNIT}" if mappings == [etcd2] else "remove them"
            )
            where = f" in {part}" if part else ""
            yield f"BaseUserData has {', '.join(unknown)}{where}, which coreos-cloudinit would ignore: {instead}"


def _wrong_keys(coreos: yaml.MappingNode, etcd2: yaml.MappingNode, spec: MemberSpec) -> Iterator[str]:
    """Keys with which etcd would not become this member, or that are parameters of the stack."""
    if not documents.is_null(_find(coreos, "etcd")):
        yield "BaseUserData configures coreos.etcd, which is etcd 0.4: use coreos.etcd2"
    if _find(etcd2, "force-new-cluster") is not None:
        yield "BaseUserData has coreos.etcd2.force-new-cluster, which would start another cluster: remove it"
    if _find(etcd2, "wal-dir") is not None:
        yield separated("coreos.etcd2")
    for variable, _ in spec.settings:
        if variable in TUNING.values() and _find(etcd2, instance_files.flag(variable)) is not None:
            yield str(refusal(variable, "coreos.etcd2"))


def _wrong_units(coreos: yaml.MappingNode) -> Iterator[str]:
    names_taken = {RESTORED_UNIT}
    for unit, name in _entries(coreos, "units", "name"):
        if name in names_taken:
            yield f"BaseUserData: two of coreos.units are called {name}: keep one of them"
        names_taken.add(name)
        command, mask = (_text(_find(unit, key)) for key in ("command", "mask"))
        masked = mask.lower() in {"true", "yes", "on", "y"}
        another = name in _OTHER_ETCDS or (name != UNIT and is_another_etcd(_text(_find(unit, "content"))))
        if another and not masked and command != "stop":
            yield f"BaseUserData's unit {name} is a second etcd on this instance: remove it"
        if name == UNIT and (masked or command not in ("", *_STARTING)):
            yield f"BaseUserData keeps {UNIT} from starting: remove its mask, and set command: start"
        for _, its in _entries(unit, "drop-ins", "name") if name == UNIT else []:
            if its == "20-cloudinit.conf" or its >= SETTINGS_PATH.rpartition("/")[2]:
                yield f"BaseUserData's {UNIT} has a drop-in {its}, which would replace the stack's: rename it"


def _wrong_files(root: yaml.MappingNode, spec: MemberSpec) -> Iterator[str]:
    units = [f"{_UNITS}/{name}" for name in instance_files.units(spec, [])]
    stack_paths = {RESTORE_PATH, SETTINGS_PATH, PROFILE_PATH, *units, *instance_files.files(spec, UNIT, "")}
    for entry, path in _entries(root, "write_files", "path"):
        folder, _, name = path.rpartition("/")
        if path in stack_paths:
            yield f"BaseUserData writes {path}, which the stack writes itself: remove it"
        elif folder.endswith(f"/{UNIT}.d") and name >= SETTINGS_PATH.rpartition("/")[2]:
            yield f"BaseUserData's {UNIT} has a drop-in {name}, which would replace the stack's: rename it"
        elif f"/systemd/system/{UNIT}" in path and _text(_find(entry, "encoding")):
            yield f"BaseUserData must write {path} as plain content, without encoding"


def _wrong_settings(text: str, where: str, spec: MemberSpec) -> Iterator[str]:
    """etcd does not start if a flag and a variable set the same.

    Variables may stay, because the stack's drop-in comes later.
    """
    lines = "\n".join(lines_of(text))
    if dangerous := [name for name in _DANGEROUS if re.search(rf"\b{name}=", lines)]:
        yield (
            f"BaseUserData's {where} sets {', '.join(dangerous)}, which would replace what the stack sets:"
            " remove it there"
        )
    commands = [value for key, value in instance_files.settings(text) if key.startswith("Exec")]
    names = dict.fromkeys((*_environment(spec), *instance_files.TOLD, *instance_files.NEVER))
    flags = [
        f"--{instance_files.flag(name)}"
        for name in names
        for command in commands
        if (name not in _OTHER_PROGRAMS_FLAGS or _ETCD.match(command))
        and re.search(rf"\s--?{instance_files.flag(name)}(?:[=\s]|$)", command)
    ]
    if flags:
        yield (
            f"BaseUserData's {where} has {', '.join(dict.fromkeys(flags))}, which the stack sets itself:"
            " remove it there"
        )


def _check_placeholders(root: yaml.MappingNode, text: str) -> None:
    """Refuse ``$private_ipv4`` where YAML's escapes hide or double it: it is replaced in the text, not in the value."""
    for child in documents.everything(root):
        if isinstance(child, yaml.ScalarNode) and "_ipv" in child.value:
            written = text[child.start_mark.index : child.end_mark.index]
            if _PLACEHOLDER.findall(written) != _PLACEHOLDER.findall(child.value):
                raise InvalidRequest(
                    f"BaseUserData has an escaped address placeholder in {child.value[:40]!r}: write it as plain text"
                )
