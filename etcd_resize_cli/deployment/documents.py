"""The UserData that an instance would get, with the user's own document in it. This does not call AWS."""

from __future__ import annotations

import base64
import email
import gzip
import json
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from urllib.parse import unquote

import yaml

from etcd_resize.cloudformation.request import settings_of
from etcd_resize.errors import InvalidRequest
from etcd_resize.instance import user_document, userdata
from etcd_resize.member import spec_of
from etcd_resize.model.membership import Identity
from etcd_resize.stack import Stack
from etcd_resize_cli import files
from etcd_resize_cli.deployment import parameters
from etcd_resize_cli.templates import Template

IMAGE, ADDRESS = "ami-00000000", "10.0.0.11"
AUTHORITY = SimpleNamespace(
    certificate=lambda: "(the certificate of the stack's authority)\n", peers=lambda: ""
)
INLINE = "data:,"
"""In Ignition documents, a URL that contains the text of a file begins with this."""


def document(file: Path | None, words: Sequence[str] = ()) -> str:
    """The UserData of the first instance of a new cluster, in a form that people can read.

    ``file``: the user's own document, if there is one. ``words``: parameters of the stack, like ``EtcdVersion=3.7.4``.
    Raises InvalidRequest or Refused as a deploy would, Problem for a wrong word, and OSError.
    """
    base = file.read_bytes() if file else b""
    try:
        user_document.plain(base)
    except ValueError as problem:
        raise InvalidRequest(f"{file} {problem}") from problem
    settings = settings_of(_properties(words) | {"BaseUserData": base64.b64encode(base).decode()})
    stack = cast("Stack", SimpleNamespace(settings=settings, authority=AUTHORITY if settings.trust else None))
    identity = Identity(settings.cluster, f"{settings.cluster}-1", ADDRESS, settings.trust is not None)
    spec = spec_of(stack, identity, settings.cluster, "")
    written = stack_part(userdata.render(settings.dialect, spec, settings.base))
    if settings.dialect == "ignition":
        written = _dumped(_inline(json.loads(written))).encode()
    return "\n".join(part.decode() for part in (user_document.plain(settings.base), written) if part)


def declared() -> dict[str, str]:
    """The parameters of the stack, with their types."""
    return {name: parameter["Type"] for name, parameter in files.template()["Parameters"].items()}


def defaults() -> dict[str, str]:
    """The parameters of the stack, with their defaults; empty for none."""
    return {
        name: str(declared.get("Default", "")) for name, declared in files.template()["Parameters"].items()
    }


def changed(values: Mapping[str, str], ignored: Collection[str]) -> list[str]:
    """The parameters of a stack that differ from the defaults, like ``ClusterSize=5``, without the ``ignored`` ones."""
    return [
        f"{name}={values[name]}"
        for name, default in defaults().items()
        if name not in ignored and values.get(name, "") not in {"", default}
    ]


def allowed() -> dict[str, list[str]]:
    """The values that a parameter of the stack can have, where the template lists them."""
    declared = files.template()["Parameters"]
    return {
        name: [*map(str, parameter["AllowedValues"])]
        for name, parameter in declared.items()
        if "AllowedValues" in parameter
    }


def _properties(words: Sequence[str]) -> dict[str, str]:
    """The properties of ``Custom::EtcdSettings`` in a stack ``etcd`` with these parameters."""
    values = {**defaults(), **parameters.read(words, declared()), "ImageId": IMAGE}
    return Template(files.template(), {**values, "AWS::StackName": "etcd", "Provider.Arn": ""}).settings()


def stack_part(written: bytes) -> bytes:
    """What the stack has added to the user's own document in an instance's UserData."""
    if written.startswith(b"{") and b"etcd-talk" not in written:
        source = json.loads(written)["ignition"]["config"]["merge"][-1]["source"]
        return gzip.decompress(base64.b64decode(source.partition(",")[2]))
    if written.startswith(b"MIME-Version:"):
        *_, last = email.message_from_bytes(written).walk()
        return cast("bytes", last.get_payload(decode=True))
    return written


def _inline(value: Any) -> Any:
    """Replace each URL that contains a text by this text, as in Butane."""
    if isinstance(value, list):
        return [_inline(entry) for entry in value]
    if not isinstance(value, dict):
        return value
    source = value.get("source")
    if isinstance(source, str) and source.startswith(INLINE):
        return {"inline": unquote(source.removeprefix(INLINE))}
    return {key: _inline(inner) for key, inner in value.items()}


class _Dumper(yaml.SafeDumper):
    """Writes a text of several lines as a block."""


_Dumper.add_representer(
    str,
    lambda dumper, text: dumper.represent_scalar(
        "tag:yaml.org,2002:str", text, style="|" if "\n" in text else None
    ),
)


def _dumped(document: object) -> str:
    text: str = yaml.dump(document, Dumper=_Dumper, width=1_000_000, allow_unicode=True, sort_keys=False)
    return text
