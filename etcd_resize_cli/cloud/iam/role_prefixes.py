"""Validate the prefix of a service role, and list what such a role may reach. This module does no I/O.

A role with a prefix serves only the stacks whose names begin with it. The patterns here match those of the permissions
boundary in prefix-role.yaml.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from fnmatch import fnmatchcase

from etcd_resize.model.formats.text import describe_refused_character
from etcd_resize_cli.cloud.iam.bucket_grants import get_folder_entry
from etcd_resize_cli.stack_parameters import StackParameters

PREFIX_ROLE_TEMPLATE_NAME = "prefix-role.yaml"
TEMPLATE_PREFIX_PARAMETER = "Prefix"
WHOLE_ACCOUNT_OPTION = "--whole-account"
"""The option of ``etcd-resize role`` that selects the role without a prefix."""
MAX_PREFIX_LENGTH = 20
"""CloudFormation keeps about 25 characters of a stack's name in the names that it generates for roles and buckets."""
PREFIX_PATTERN = re.compile(r"[a-z][a-z0-9-]*")
"""The names of buckets are in lowercase, so ``Orders`` could not be told apart from ``orders``."""
RESERVED_PREFIXES = {
    "etcd-resize": "the service roles and their stacks",
    "aws-sam-cli-managed": "the stack and the bucket of sam",
}
"""The beginnings of names that no prefix may match, each with the resources that have such names."""
DEFAULT_PREFIX = "etcd"
"""The prefix of the default role. It may overlap a reserved one, because the policies deny the roles' stacks."""
ROLE_STACK_NAME = "etcd-resize-role"
"""The name of the whole-account role's stack, with which the names of the other roles' stacks begin."""
LIST_PARAMETERS = ("Buckets", "CopyBuckets", "Secrets", "Domains")
"""The parameters of prefix-role.yaml that name resources outside the prefix. The role has a tag for each."""
MAX_LIST_LENGTH = 256
"""The length of each of those lists is limited to that of a tag's value."""
SECRET_ARN_PATTERN = re.compile(r"arn:(?:[^:]*:){4}secret:(?P<name>.+?)(?:-\w{6})?")


def find_prefix_error(prefix: str, other_prefixes: Iterable[str] = ()) -> str:
    """Return why a service role cannot have this prefix, or an empty string if it can."""
    if not PREFIX_PATTERN.fullmatch(prefix):
        character = describe_refused_character(prefix, PREFIX_PATTERN.pattern)
        return (
            f"the prefix {prefix!r} must begin with a lowercase letter, and have only lowercase letters, digits and"
            " hyphens, like orders"
        ) + (f", but it has {character}" if character else "")
    if len(prefix) > MAX_PREFIX_LENGTH:
        return (
            f"the prefix {prefix} has more than {MAX_PREFIX_LENGTH} characters, so CloudFormation could cut it off in"
            " the names that it generates: choose a shorter one"
        )

    reserved = {} if prefix == DEFAULT_PREFIX else RESERVED_PREFIXES
    owners = {**reserved, **dict.fromkeys(other_prefixes, "the stacks of another service role")}
    for other, owner in owners.items():
        if prefix.startswith(other) or other.startswith(prefix):
            return (
                f"the prefix {prefix} overlaps {other}, with which the names of {owner} begin: choose a prefix that"
                f" neither begins with {other}, nor is the beginning of it"
            )
    return ""


def has_default_prefix(stack_name: str) -> bool:
    """Return whether a stack has one of the names for which ``etcd-resize role`` creates the default role."""
    first_word = stack_name.partition("-")[0]
    return first_word == DEFAULT_PREFIX and not stack_name.startswith(ROLE_STACK_NAME)


def list_possible_prefixes(stack_name: str, other_prefixes: Collection[str] = ()) -> list[str]:
    """Return each valid prefix that could serve a stack and overlaps none of the others, longest first."""
    if stack_name.startswith(ROLE_STACK_NAME):
        return []

    beginnings = (stack_name[:length] for length in range(min(len(stack_name), MAX_PREFIX_LENGTH), 0, -1))
    return [prefix for prefix in beginnings if not find_prefix_error(prefix, other_prefixes)]


@dataclass(frozen=True)
class RoleReach:
    """The buckets, secrets and DNS names that the stacks of one prefix may use."""

    prefix: str
    account_id: str
    named: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """The values of the role's ``LIST_PARAMETERS``."""

    def list_named_object_patterns(self) -> list[str]:
        """Return the patterns of the readable objects outside the prefix's own buckets, as ``bucket/key``."""
        return [
            *(f"{location}/*" for location in self.named.get("Buckets", ())),
            *(
                f"{bucket}/{self.account_id}/*/{self.prefix}*/*"
                for bucket in self.named.get("CopyBuckets", ())
            ),
        ]

    def list_record_name_patterns(self) -> list[str]:
        """Return the patterns of the DNS names whose records may be changed."""
        domains = (f"{self.prefix}*.internal", *self.named.get("Domains", ()))
        return [pattern for domain in domains for pattern in (domain, f"*.{domain}")]

    def find_unreachable_values(self, values: Mapping[str, str]) -> Iterator[tuple[str, str, str]]:
        """Yield each of a cluster's parameters that names something out of reach.

        Each result has the parameter's name, the role's parameter that would allow it, and the entry to add there.
        """
        parameters = StackParameters(values)
        objects = [f"{self.prefix}*-snapshots-*", *self.list_named_object_patterns()]
        for name, value, scheme in (
            ("RestoreFrom", parameters.restore_from, "s3://"),
            ("BaseUserData", parameters.base_user_data, "s3://"),
            ("ExistingTlsBucketKey", parameters.existing_tls_bucket_key, ""),
        ):
            location = value.removeprefix(scheme)
            if location and value.startswith(scheme) and not _matches_any(location, objects):
                yield name, "Buckets", get_folder_entry(location)

        if (bucket := parameters.snapshot_copy_bucket) and bucket not in self.named.get("CopyBuckets", ()):
            yield "SnapshotCopyBucket", "CopyBuckets", bucket

        secret = parameters.etcd_password_secret.partition(":SecretString:")[0]
        secret = match["name"] if (match := SECRET_ARN_PATTERN.fullmatch(secret)) else secret
        if secret and not _matches_any(secret, [f"{self.prefix}*", *self.named.get("Secrets", ())]):
            yield "EtcdPasswordSecret", "Secrets", secret

        domain = parameters.domain.lower().rstrip(".")
        if domain not in {"", "off"} and not _matches_any(domain, self.list_record_name_patterns()):
            yield "Domain", "Domains", domain


def _matches_any(text: str, patterns: Iterable[str]) -> bool:
    return any(fnmatchcase(text, pattern) for pattern in patterns)
