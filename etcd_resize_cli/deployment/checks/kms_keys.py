"""Check the user's KMS keys before a deployment, as far as the stack's functions cannot do so, or only too late."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from fnmatch import fnmatchcase

from etcd_resize.errors import Problem
from etcd_resize.model.aws.kms_keys import (
    COPY_KEY_PARAMETER,
    KEY_ARN_PATTERN,
    KEY_PARAMETERS,
    SNAPSHOT_KEY_PARAMETER,
    describe_key_in_upgrade,
)
from etcd_resize.model.formats.s3_uris import parse_s3_uri
from etcd_resize_cli.cloud.iam.roles import ROLE_COMMAND, ServiceRole
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.stack_parameters import StackParameters

FIRST_ROLE_REVISION_FOR_ALL_KEYS = 34
"""The revision from which the boundary allows keys of other accounts, and with a prefix, keys of other buckets."""


def check_new_keys(
    account: Account, _: str, values: StackParameters, before: StackParameters
) -> Iterator[Problem]:
    """Yield a problem if a key comes with the update from an earlier release, or if it would protect nothing."""
    if before and SNAPSHOT_KEY_PARAMETER not in before:
        yield from filter(None, [describe_key_in_upgrade(values)])

    for name in KEY_PARAMETERS:
        key = values.get(name, "")
        # A key that AWS manages can be used only in its own account.
        if (
            key != before.get(name)
            and re.fullmatch(KEY_ARN_PATTERN, key)
            and _is_in_account(key, account.account_id)
        ):
            with denials.skip_on_error("check the KMS key", warn_if_denied=False):
                metadata = account.client("kms", key.split(":")[3]).describe_key(KeyId=key)["KeyMetadata"]
                if metadata.get("KeyManager") == "AWS":
                    text = f"AWS manages the key in {name}, and lets every reader of the bucket use it"
                    yield Problem("refused", text, "name a customer managed key")


def require_role_allows_keys(account: Account, role: ServiceRole, changed: Mapping[str, str]) -> None:
    """Raise CommandError if the role's boundary is too old for a key that these parameters need.

    Earlier boundaries allow the account's own keys, or with a prefix, any key in the buckets of its stacks.
    """
    if role.revision >= FIRST_ROLE_REVISION_FOR_ALL_KEYS or not role.has_generated_boundary:
        return
    for name, key, is_in_stack_bucket in _list_needed_keys(account, role, StackParameters(changed)):
        is_allowed = is_in_stack_bucket if role.prefix else _is_in_account(key, role.reach.account_id)
        if key and not is_allowed:
            raise CommandError(
                f"the role {role.name} is too old for the KMS key that {name} needs: run {ROLE_COMMAND}",
                command=ROLE_COMMAND,
            )


def _is_in_account(key: str, account_id: str) -> bool:
    return f":{account_id}:key/" in key


def _list_needed_keys(
    account: Account, role: ServiceRole, values: StackParameters
) -> Iterator[tuple[str, str, bool]]:
    """Yield each parameter with the key that it needs, and whether S3 uses that key in the bucket of a stack."""
    yield SNAPSHOT_KEY_PARAMETER, values.snapshot_key, True
    yield COPY_KEY_PARAMETER, values.snapshot_copy_key, False
    locations = {name: values.get(name, "").strip() for name in ("RestoreFrom", "BaseUserData")}
    locations = {name: uri for name, uri in locations.items() if uri.startswith("s3://")}
    for name, location in {**locations, "ExistingTlsBucketKey": values.existing_tls_bucket_key}.items():
        is_in_stack_bucket = fnmatchcase(parse_s3_uri(location).bucket, f"{role.prefix}*-snapshots-*")
        # An unknown key is no reason to refuse. If the function may not use it, its own denial says so.
        if key := _find_key_of_object(account, location):
            yield name, key, is_in_stack_bucket


def describe_dropped_key(account: Account, requested: StackParameters) -> str:
    """Return a warning if a new stack has no KMS key although its snapshot may have one, or an empty string."""
    if requested.snapshot_key or (key := _find_key_of_object(account, requested.restore_from)) == "":
        return ""
    finding = "this snapshot has a KMS key" if key else "could not check whether this snapshot has a KMS key"
    return (
        f"Warning: {finding}. The new stack has no {SNAPSHOT_KEY_PARAMETER}, so every role that may read its bucket can"
        f" read its data. To prevent that, add {SNAPSHOT_KEY_PARAMETER}= with a key of this region."
    )


def _find_key_of_object(account: Account, location: str) -> str | None:
    """Return the ARN of an S3 object's KMS key, an empty string if it has none, or None if that is unknown."""
    bucket, key = parse_s3_uri(location)
    if bucket and key:
        with denials.skip_on_error("check the encryption of an object", warn_if_denied=False):
            return str(account.client("s3").head_object(Bucket=bucket, Key=key).get("SSEKMSKeyId", ""))
    return None
