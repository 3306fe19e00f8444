"""Declare the options of etcd that are properties of the stack, with their limits and defaults.

To add a parameter that sets an option of etcd:

1. Add the option to ``ETCD_OPTIONS``. Its default must be the value that members have today: that of
   ``etcd/tuning.py``, or else etcd's own.
2. In ``template.yaml``, declare the parameter with the same default, list it in ``ParameterGroups``, and pass it to
   the resource ``Settings``. The tests take sample values from its ``AllowedValues``, its ``MinValue`` and
   ``MaxValue``, or the example after "like" in its ``ConstraintDescription``.
3. Add two of its values to ``SETTING_VALUES`` in ``histories/parameters.py``, so that the generated tests change it.
4. Run ``make parameters``, and the tests in ``tests/unit/templates``, which find the parameter by themselves.

An update that changes the option must name the members, unless ``planning/replacement/member_changes.py`` allows it.

For a setting that is no option of etcd, edit the package ``cloudformation`` in step 1. Add a parser to
``RESOURCE_SCHEMAS``, and a field to the class ``Settings``. Add a default that keeps today's behaviour to
``PROPERTY_DEFAULTS``, because users' older templates lack the property.

After a rollback, the previous release reads the stored settings, and rejects a property that it does not know. A new
property is therefore not stored while it has its default. Tell users to upgrade first, and to set it afterwards.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from etcd_resize.model.formats.parsers import (
    Parser,
    make_choice_parser,
    make_integer_parser,
    make_regex_parser,
    make_whitespace_stripping_parser,
)

MIN_QUOTA_BYTES = 100 * 10**6
"""The lowest database quota."""
MAX_QUOTA_BYTES = 8 * 1024**3
"""The highest database quota. etcd warns at startup about more than 8 GiB
(https://etcd.io/docs/v3.5/dev-guide/limit/)."""
DEFAULT_REQUEST_LIMIT_BYTES = 3 * 1024**2 // 2
"""The default limit for the size of a request."""
MAX_REQUEST_LIMIT_BYTES = 10 * 1024**2
"""The highest limit for the size of a request. etcd warns at startup about a limit of more than 10 MiB."""
MIN_HEARTBEATS_PER_ELECTION = 5
"""The shortest election timeout with which etcd starts, in heartbeat intervals."""
MAX_ELECTION_TIMEOUT_MS = 50_000
"""The longest election timeout with which etcd starts (https://etcd.io/docs/v3.5/tuning/)."""
DEFAULT_RETENTION = "1h"
"""The value that an empty AutoCompactionRetention stands for. Only a first join refuses an empty one."""


def is_retention_empty(properties: Mapping[str, object]) -> bool:
    """Return whether these properties or parameters have an AutoCompactionRetention without a value."""
    return "AutoCompactionRetention" in properties and not str(properties["AutoCompactionRetention"]).strip()


def fill_default_retention(properties: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of these properties or parameters in which an empty AutoCompactionRetention has its default."""
    if is_retention_empty(properties):
        return {**properties, "AutoCompactionRetention": DEFAULT_RETENTION}
    return dict(properties)


@dataclass(frozen=True)
class EtcdOption:
    """An etcd option that is exposed as a property of ``Custom::EtcdSettings``."""

    parser: Parser
    variable: str
    """The environment variable that sets the option."""
    default: str
    """The value that members had before the property existed: the one in ``etcd/tuning.py``, or else etcd's own."""
    required: bool = False
    """Whether every template has the property, and only the stack may set the variable.

    A new option must not be required, because older templates do not have the property, and because users may
    already set the variable in ``BaseUserData``. An option that is not required is written to the UserData only if
    it differs from ``default``, and a value in ``BaseUserData`` takes precedence.
    """


ETCD_OPTIONS = {
    "AutoCompactionMode": EtcdOption(
        make_choice_parser("periodic", "revision"),
        "ETCD_AUTO_COMPACTION_MODE",
        default="periodic",
        required=True,
    ),
    "AutoCompactionRetention": EtcdOption(
        make_whitespace_stripping_parser(
            make_regex_parser(
                r"0|[1-9][0-9]{0,3}[hm]|[1-9][0-9]{0,8}", "a time like 1h or 30m, a number of revisions, or 0"
            )
        ),
        "ETCD_AUTO_COMPACTION_RETENTION",
        default="0",
        required=True,
    ),
    "QuotaBackendBytes": EtcdOption(
        make_integer_parser(MIN_QUOTA_BYTES, MAX_QUOTA_BYTES),
        "ETCD_QUOTA_BACKEND_BYTES",
        default=str(2 * 1024**3),
        required=True,
    ),
    "HeartbeatMilliseconds": EtcdOption(
        make_integer_parser(10, MAX_ELECTION_TIMEOUT_MS // MIN_HEARTBEATS_PER_ELECTION),
        "ETCD_HEARTBEAT_INTERVAL",
        default="100",
        required=True,
    ),
    "ElectionMilliseconds": EtcdOption(
        make_integer_parser(10 * MIN_HEARTBEATS_PER_ELECTION, MAX_ELECTION_TIMEOUT_MS),
        "ETCD_ELECTION_TIMEOUT",
        default="1000",
        required=True,
    ),
    "MaxRequestBytes": EtcdOption(
        make_integer_parser(DEFAULT_REQUEST_LIMIT_BYTES, MAX_REQUEST_LIMIT_BYTES),
        "ETCD_MAX_REQUEST_BYTES",
        default=str(DEFAULT_REQUEST_LIMIT_BYTES),
    ),
}
"""The options whose values are passed unchanged to etcd as environment variables
(https://etcd.io/docs/v3.5/op-guide/configuration/)."""
STACK_MANAGED_VARIABLES = {name: option.variable for name, option in ETCD_OPTIONS.items() if option.required}
"""The environment variables that only the stack may set, by property name."""
OPTIONAL_OPTION_DEFAULTS = {
    name: option.default for name, option in ETCD_OPTIONS.items() if not option.required
}
"""The defaults of the options that a template may omit, by property name."""
LAUNCH_SETTING_DEFAULTS = {**OPTIONAL_OPTION_DEFAULTS, "ClientCertAuth": "on", "EtcdOptions": ""}
"""The defaults of all settings of new members that older templates and older records of members do not have."""
ETCD_DEFAULTS = {**{name: option.default for name, option in ETCD_OPTIONS.items()}, "Prometheus": "off"}
"""etcd's default values by property name. They apply to members that were created before these properties existed."""
