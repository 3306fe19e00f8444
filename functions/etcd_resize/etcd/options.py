"""Parse the parameter ``EtcdOptions``, and translate it into etcd's environment variables.

etcd ignores a variable that it does not know, so a misspelled option would silently have no effect. This module
therefore accepts only the options in its table. It does no I/O.
"""

from __future__ import annotations

import difflib
import re
from dataclasses import dataclass
from typing import TypeAlias

from etcd_resize.errors import InvalidRequest, quote_value
from etcd_resize.etcd.tuning import get_variable_name_for_version
from etcd_resize.instance.instance_files import (
    JOIN_VARIABLES,
    REFUSED_OPTIONS,
    UNSET_VARIABLES,
    get_etcd_flag_name,
)
from etcd_resize.model.etcd_options import ETCD_OPTIONS
from etcd_resize.model.formats.parsers import (
    Parser,
    make_choice_parser,
    make_integer_parser,
    make_regex_parser,
)
from etcd_resize.model.formats.text import QUOTE_CHARACTERS, describe_refused_character
from etcd_resize.model.formats.versions import parse_version

Options: TypeAlias = tuple[tuple[str, str], ...]
"""Pairs of an option's name in ``SUPPORTED_OPTIONS`` and its value, sorted by name."""

_MAX_INTEGER = 2**32 - 1
_INTEGER = make_integer_parser(0, _MAX_INTEGER)
_BOOLEAN = make_choice_parser("true", "false")
_DURATION = make_regex_parser(r"0|([0-9]+(\.[0-9]+)?(ns|us|ms|s|m|h))+", "a duration like 500ms or 5s")
_TEXT = make_regex_parser(r"[!-~]+", "printable ASCII text")
_TLS_VERSION = make_choice_parser("TLS1.2", "TLS1.3")
_EXPERIMENTAL_PREFIX = "experimental-"


@dataclass(frozen=True)
class SupportedOption:
    """An etcd option that users may set, and the minor versions of etcd 3 that have it."""

    parser: Parser
    first_minor: int = 4
    last_minor: float = float("inf")
    was_experimental: bool = False
    """Whether the name begins with ``experimental-`` before etcd 3.6. Both names work here with every version."""


SUPPORTED_OPTIONS = {
    "auth-token-ttl": SupportedOption(_INTEGER),
    "backend-batch-interval": SupportedOption(_DURATION),
    "backend-batch-limit": SupportedOption(_INTEGER),
    "backend-bbolt-freelist-type": SupportedOption(make_choice_parser("array", "map"), 5),
    "bcrypt-cost": SupportedOption(make_integer_parser(4, 31)),
    "bootstrap-defrag-threshold-megabytes": SupportedOption(_INTEGER, 5, was_experimental=True),
    "cipher-suites": SupportedOption(_TEXT),
    "compact-hash-check-time": SupportedOption(_DURATION, 5, was_experimental=True),
    "compaction-batch-limit": SupportedOption(_INTEGER, was_experimental=True),
    "compaction-sleep-interval": SupportedOption(_DURATION, 5, was_experimental=True),
    "corrupt-check-time": SupportedOption(_DURATION, was_experimental=True),
    "cors": SupportedOption(_TEXT),
    "distributed-tracing-address": SupportedOption(_TEXT, 5, was_experimental=True),
    "distributed-tracing-sampling-rate": SupportedOption(_INTEGER, 5, was_experimental=True),
    "distributed-tracing-service-name": SupportedOption(_TEXT, 5, was_experimental=True),
    "enable-distributed-tracing": SupportedOption(_BOOLEAN, 5, was_experimental=True),
    "enable-grpc-gateway": SupportedOption(_BOOLEAN),
    "enable-pprof": SupportedOption(_BOOLEAN),
    "enable-v2": SupportedOption(_BOOLEAN, last_minor=5),
    "experimental-compact-hash-check-enabled": SupportedOption(_BOOLEAN, 5, 6),
    "experimental-enable-lease-checkpoint": SupportedOption(_BOOLEAN, last_minor=6),
    "experimental-enable-lease-checkpoint-persist": SupportedOption(_BOOLEAN, 5, 6),
    "experimental-initial-corrupt-check": SupportedOption(_BOOLEAN, last_minor=6),
    "experimental-stop-grpc-service-on-defrag": SupportedOption(_BOOLEAN, 5, 6),
    "feature-gates": SupportedOption(_TEXT, 6),
    "grpc-keepalive-interval": SupportedOption(_DURATION),
    "grpc-keepalive-min-time": SupportedOption(_DURATION),
    "grpc-keepalive-timeout": SupportedOption(_DURATION),
    "host-whitelist": SupportedOption(_TEXT),
    "initial-election-tick-advance": SupportedOption(_BOOLEAN),
    # The agent waits for lines of the level info.
    "log-level": SupportedOption(make_choice_parser("debug", "info")),
    "max-concurrent-streams": SupportedOption(_INTEGER),
    "max-snapshots": SupportedOption(_INTEGER),
    # The restore of a prefix relies on etcd's default as the lowest limit.
    "max-txn-ops": SupportedOption(make_integer_parser(128, _MAX_INTEGER)),
    "max-wals": SupportedOption(_INTEGER),
    "metrics": SupportedOption(make_choice_parser("basic", "extensive")),
    "peer-skip-client-san-verification": SupportedOption(_BOOLEAN, was_experimental=True),
    "pre-vote": SupportedOption(_BOOLEAN),
    "raft-read-timeout": SupportedOption(_DURATION, 5),
    "raft-write-timeout": SupportedOption(_DURATION, 5),
    "snapshot-catchup-entries": SupportedOption(_INTEGER, 5, was_experimental=True),
    "snapshot-count": SupportedOption(_INTEGER),
    "socket-reuse-address": SupportedOption(_BOOLEAN, 5),
    "strict-reconfig-check": SupportedOption(_BOOLEAN),
    "tls-max-version": SupportedOption(_TLS_VERSION, 5),
    "tls-min-version": SupportedOption(_TLS_VERSION, 5),
    "warning-apply-duration": SupportedOption(_DURATION, was_experimental=True),
    "warning-unary-request-duration": SupportedOption(_DURATION, 6),
    "watch-progress-notify-interval": SupportedOption(_DURATION, was_experimental=True),
}
"""The options that ``EtcdOptions`` accepts. Never remove one, because stored settings must stay readable."""

_PARAMETER_BY_OPTION = {
    **{get_etcd_flag_name(option.variable): name for name, option in ETCD_OPTIONS.items()},
    "client-cert-auth": "ClientCertAuth",
    "listen-metrics-urls": "PrometheusSecurityGroupId",
}
_CONTROLLED_PATTERNS = (
    *map(get_etcd_flag_name, (*UNSET_VARIABLES, *JOIN_VARIABLES)),
    "name|data-dir|initial-cluster-token|.*-urls|auth-token|logger|log-outputs|log-format",
    ".*-file|.*auto-tls|.*-cert-auth|.*-cert-allowed-.*",
)
_REASON_BY_REFUSED_PATTERN = {
    **REFUSED_OPTIONS,
    **{
        option: f"which the stack sets: use its parameter {name}"
        for option, name in _PARAMETER_BY_OPTION.items()
    },
    "|".join(_CONTROLLED_PATTERNS): "which the stack must control: remove it",
}


def parse_etcd_options(value: object) -> Options:
    """Parse options like ``max-txn-ops=1024 metrics=extensive``. Raise ValueError for the first invalid one."""
    if not isinstance(value, str):
        raise ValueError("must be text like max-txn-ops=1024")  # noqa: TRY004 - Every parser raises ValueError.

    options: dict[str, str] = {}
    for word in remove_option_punctuation(value).split():
        flag, _, text = word.partition("=")
        name = _resolve_option_name(flag)
        if name in options:
            raise ValueError(f"has {name} twice: keep one of them")
        if not text or SUPPORTED_OPTIONS.keys() & re.findall(r"[,;]-*([a-z0-9-]+)=", text):
            raise ValueError("must have the form name=value, with spaces between the options")

        try:
            options[name] = str(SUPPORTED_OPTIONS[name].parser(text))
        except ValueError as problem:
            raise ValueError(f"has {name}, whose value {problem}") from problem

    return tuple(sorted(options.items()))


def remove_option_punctuation(value: str) -> str:
    """Remove the quotation marks around the values of options, and any comma or semicolon between two options.

    Users copy both from a shell or a configuration file, but etcd would take them for a part of the value. A value
    that consists of nothing else stays as it is, because stored settings must stay readable.
    """
    words = []
    for word in value.split():
        flag, equals, text = word.lstrip(f",;{QUOTE_CHARACTERS}").partition("=")
        items = (item.strip(QUOTE_CHARACTERS) for item in text.rstrip(",;").split(","))
        words.append(flag + equals + (",".join(items) or text))
    return " ".join(filter(None, words))


def _resolve_option_name(flag: str) -> str:
    """Return the name in ``SUPPORTED_OPTIONS`` for a flag or a variable. Raise ValueError if there is none."""
    name = get_etcd_flag_name(flag.lstrip("-"))
    for candidate in (name, name.removeprefix(_EXPERIMENTAL_PREFIX)):
        if candidate in SUPPORTED_OPTIONS:
            return candidate
    for pattern, reason in _REASON_BY_REFUSED_PATTERN.items():
        if re.fullmatch(pattern, name):
            raise ValueError(f"sets {quote_value(name, 48)}, {reason}")
    if character := describe_refused_character(flag, "[A-Z_-]"):
        raise ValueError(f"has {character} in the name {quote_value(flag, 48)}: write name=value")
    similar_names = difflib.get_close_matches(name, [*SUPPORTED_OPTIONS, *_PARAMETER_BY_OPTION], n=1)
    advice = f"did you mean {similar_names[0]}?" if similar_names else "see docs/reference/etcd-options.md"
    raise ValueError(f"has the unknown option {quote_value(name, 48)}: {advice}")


def format_etcd_options(options: Options) -> str:
    """Format options in the syntax of the parameter."""
    return " ".join(map("=".join, options))


def check_version_has_options(options: Options, version: str) -> None:
    """Raise InvalidRequest if this etcd version would ignore an option. An unknown version is not checked."""
    parsed = parse_version(version)
    if problems := [
        f"EtcdOptions has {name}, which etcd {version} does not have: remove it"
        for name, _ in options
        if parsed
        and not SUPPORTED_OPTIONS[name].first_minor <= parsed[1] <= SUPPORTED_OPTIONS[name].last_minor
    ]:
        raise InvalidRequest(*problems)


def build_option_variables(options: Options, version: str) -> tuple[tuple[str, str], ...]:
    """Build the environment variables that set these options in this etcd version."""

    def get_variable_name(name: str) -> str:
        suffix = name.upper().replace("-", "_")
        if SUPPORTED_OPTIONS[name].was_experimental:
            return get_variable_name_for_version(suffix, version)
        return f"ETCD_{suffix}"

    return tuple((get_variable_name(name), value) for name, value in options)
