"""Determine which KMS key encrypts a stack's snapshots and logs. This module does no I/O.

``SnapshotKeyArn`` alone does not tell. An empty value means the stack's own key, or no key if the template has none.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto

from etcd_resize_cli.stack_parameters import StackParameters

SNAPSHOT_KEY_NAME = "SnapshotKey"
"""The logical ID of the stack's own key for the snapshots, and the name of the output with its ARN."""


class KeySource(Enum):
    """Where the key of the snapshots comes from."""

    NONE = auto()
    STACK = auto()
    USER = auto()
    UNKNOWN = auto()


@dataclass(frozen=True)
class EffectiveKey:
    """The key that new snapshots get."""

    source: KeySource
    arn: str = ""
    """The key's ARN. It is empty if there is no key, if the key is unknown, or if it has yet to be created."""

    @property
    def label(self) -> str:
        """Return the name of the key in a sentence."""
        return f"the key {self.arn}" if self.arn else "the bucket's KMS key"


NO_KEY = EffectiveKey(KeySource.NONE)


def determine_snapshot_key(
    parameters: StackParameters, outputs: Mapping[str, str], *, has_all_outputs: bool
) -> EffectiveKey:
    """Return the key of a stack with these parameters and outputs."""
    if parameters.snapshot_key:
        return _parse_parameter(parameters)
    if "SnapshotKeyArn" not in parameters:
        return NO_KEY

    if arn := outputs.get(SNAPSHOT_KEY_NAME):
        return EffectiveKey(KeySource.STACK, arn)
    return NO_KEY if has_all_outputs else EffectiveKey(KeySource.UNKNOWN)


def predict_snapshot_key(current: EffectiveKey, after: StackParameters, *, creates_key: bool) -> EffectiveKey:
    """Return the key after a deployment of the parameters ``after``, whose change set may create the stack's key."""
    if after.snapshot_key:
        return _parse_parameter(after)
    if creates_key:
        return EffectiveKey(KeySource.STACK)
    return NO_KEY if current.source == KeySource.USER else current


def _parse_parameter(parameters: StackParameters) -> EffectiveKey:
    """Return the key that a non-empty ``SnapshotKeyArn`` stands for."""
    if parameters.is_snapshot_key_off:
        return NO_KEY
    return EffectiveKey(KeySource.USER, parameters.snapshot_key)
