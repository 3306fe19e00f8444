"""UserData: each dialect has a renderer, which makes a document of a ``MemberSpec``.

A dialect is a module here, with two functions that make a document's bytes, ``render`` and ``fetching``, and a row in
``RENDERERS``, which says what its reader can do. The user's own document reaches the instance unchanged.
"""

from __future__ import annotations

import base64
import gzip
import hashlib
from collections.abc import Callable
from dataclasses import dataclass

from etcd_resize.errors import InvalidRequest
from etcd_resize.instance import cloud_init, coreos_cloudinit, ignition, user_document
from etcd_resize.model.specs import MemberSpec

USER_DATA_LIMIT = 16_384
"""Bytes of UserData before base64 (https://docs.aws.amazon.com/AWSEC2/latest/UserGuide/user-data.html)."""


@dataclass(frozen=True)
class Renderer:
    """A dialect. Its functions raise InvalidRequest for what it cannot serve."""

    render: Callable[[MemberSpec, bytes], bytes]
    """Makes the document of a member, and of the user's own one in the same dialect, which may be empty."""
    fetching: Callable[[str, str], bytes]
    """Makes a document with which an instance fetches the one at a URL, verifies its sha256, and uses it."""
    reads_gzip: bool
    """Whether the dialect's reader unpacks gzip."""
    asks_with_token: bool = True
    """Whether the reader can fetch UserData from an instance that requires a token for it (IMDSv2)."""
    installs: str = ""
    """Form in which the dialect installs etcd: ``archive`` or ``image``; empty for the etcd of the operating system."""


class TooLarge(InvalidRequest):
    """A document that does not fit, even gzipped."""


RENDERERS: dict[str, Renderer] = {
    "cloud-init": Renderer(cloud_init.render, cloud_init.fetching, reads_gzip=True, installs="archive"),
    "coreos-cloudinit": Renderer(
        coreos_cloudinit.render, coreos_cloudinit.fetching, reads_gzip=True, asks_with_token=False
    ),
    "ignition": Renderer(ignition.render, ignition.fetching, reads_gzip=False, installs="image"),
}


def render(dialect: str, spec: MemberSpec, base: bytes) -> bytes:
    """The whole document of ``spec`` and the user's own one. Raises InvalidRequest."""
    try:
        document = user_document.plain(base)
    except ValueError as problem:
        raise InvalidRequest(f"BaseUserData {problem}") from problem
    return _renderer(dialect).render(spec, document)


def configuring(base: bytes) -> bytes:
    """The user's own document without comments, in which the stack looks for settings of etcd. Empty if it is none."""
    try:
        return user_document.uncommented(user_document.plain(base)).encode()
    except ValueError:
        return b""


def fetching(dialect: str, url: str, document: bytes) -> bytes:
    """A short document with which the instance fetches ``document`` from ``url``, and uses that instead."""
    return _renderer(dialect).fetching(url, hashlib.sha256(document).hexdigest())


def encode(dialect: str, document: bytes, room: int) -> str:
    """``document`` in base64, gzipped if it would otherwise take more than ``room`` bytes and the dialect reads gzip.

    Raises TooLarge if it is over EC2's limit, or does not fit in ``room``; the sentence gives the sizes.
    """
    forms = [document]
    if _renderer(dialect).reads_gzip:
        # mtime=0: the same document gives the same bytes, or an Update would look like a change
        forms.append(gzip.compress(document, mtime=0))
    fitting = [form for form in forms if len(form) <= USER_DATA_LIMIT and _base64_length(form) <= room]
    if not fitting:
        smallest = min(forms, key=len)
        raise TooLarge(
            f"it has {len(smallest)} bytes, EC2 takes {USER_DATA_LIMIT};"
            f" in base64 it has {_base64_length(smallest)}, the answer has room for {max(room, 0)}"
        )
    return base64.b64encode(fitting[0]).decode()


def http_tokens(dialect: str) -> str:
    """``required``, or ``optional`` where the dialect's reader is older than EC2's tokens (``MetadataOptions``)."""
    return "required" if _renderer(dialect).asks_with_token else "optional"


def _renderer(dialect: str) -> Renderer:
    if dialect not in RENDERERS:
        raise InvalidRequest(f"Dialect {dialect!r} must be one of {', '.join(RENDERERS)}")
    return RENDERERS[dialect]


def _base64_length(form: bytes) -> int:
    return (len(form) + 2) // 3 * 4
