"""Choose the advice for a call that has failed. This module does no I/O."""

from __future__ import annotations

from etcd_resize_cli.etcdctl.arguments import USE_HOST_IN_VPC

LOGIN_NOTE = (
    "etcd requires a login. Add --user NAME, which asks for the password, or set ETCDCTL_USER=NAME:PASSWORD. See"
    " etcd-resize help etcd-auth#permission-denied"
)
DEFRAGMENTATION_NOTE = (
    "Not all members were defragmented, because only one may pause at a time. Check them with etcd-resize status."
    " Once all are healthy, run etcd-resize defragment. To use etcdctl with a longer --command-timeout instead, see"
    " etcd-resize help database-full#defragment-a-large-database"
)
DENIAL_MESSAGES = {
    "etcdserver: permission denied",
    "etcdserver: user name is empty",
    "etcdserver: user name not found",
}
"""etcd's errors for a call without a login. Which one it returns depends on the client's certificate."""

_RANGE_END_FIELD = 2
_LIMIT_FIELD = 3
_KEYS_ONLY_FIELD = 8
"""The numbers of three fields of etcd's ``RangeRequest``."""
_LENGTH_DELIMITED_WIRE_TYPE = 2


def advise_on_large_reply(method_name: str, message: bytes) -> str:
    """Say how to get the data of a reply that the relay cannot carry. ``message`` is the serialized request."""
    if method_name == "Range":
        return _advise_on_large_range(message)
    if method_name in {"Put", "DeleteRange"}:
        return "do not repeat it, and read the previous values with get and an earlier --rev"
    if method_name == "Txn":
        return "do not repeat it, and read the keys with get"
    return USE_HOST_IN_VPC


def _advise_on_large_range(message: bytes) -> str:
    fields = _parse_range_request(message)
    limit = fields.get(_LIMIT_FIELD)
    if not fields.get(_RANGE_END_FIELD) or limit == 1:
        return f"to read a single value of this size, {USE_HOST_IN_VPC}"

    flags = "a lower --limit" if limit else "--limit"
    advice = f"read fewer keys at a time, with {flags}"
    if not fields.get(_KEYS_ONLY_FIELD):
        advice += ", or omit the values with --keys-only"
    return f"{advice}. To read the next keys, see etcd-resize help etcdctl#read-many-keys"


def _parse_range_request(message: bytes) -> dict[int, int]:
    """Return the value of each integer field, and the length of each other field, by the field's number.

    The command does not depend on protobuf, and this request has only these two kinds of fields.
    """
    fields = {}
    remaining = memoryview(message)
    while remaining:
        tag, remaining = _split_varint(remaining)
        value, remaining = _split_varint(remaining)

        number, wire_type = divmod(tag, 8)
        fields[number] = value
        if wire_type == _LENGTH_DELIMITED_WIRE_TYPE:
            remaining = remaining[value:]

    return fields


def _split_varint(data: memoryview) -> tuple[int, memoryview]:
    """Return the protobuf varint at the start of ``data``, and the bytes after it."""
    value = 0
    for index, byte in enumerate(data):
        has_more, digit = divmod(byte, 128)
        value += digit * 128**index
        if not has_more:
            return value, data[index + 1 :]
    return value, memoryview(b"")
