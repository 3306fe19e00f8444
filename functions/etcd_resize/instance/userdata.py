"""Render and encode the UserData of an instance from a ``MemberSpec``, in any of the supported dialects.

Each dialect is a module in this package with two functions, ``render`` and ``render_fetcher``. Its entry in
``RENDERERS`` describes what the program that reads the UserData supports. The user's document reaches the instance
unchanged.
"""

from __future__ import annotations

import base64
import gzip
import hashlib
from collections.abc import Callable
from dataclasses import dataclass

from etcd_resize.errors import InvalidRequest
from etcd_resize.instance import base_user_data, cloud_init, coreos_cloudinit, ignition
from etcd_resize.model.specs import MemberSpec

MAX_USER_DATA_BYTES = 16_384
"""EC2's limit for UserData, before base64 encoding
(https://docs.aws.amazon.com/AWSEC2/latest/UserGuide/user-data.html)."""


@dataclass(frozen=True)
class Renderer:
    """The functions and capabilities of one dialect. The functions raise InvalidRequest for unsupported input."""

    render: Callable[[MemberSpec, bytes], bytes]
    """Renders the document for a member, together with the user's document in the same dialect, which may be empty."""
    render_fetcher: Callable[[str, str], bytes]
    """Renders a short document with which an instance fetches the document at a URL, verifies its SHA-256, and uses
    it."""
    reads_gzip: bool
    """Whether the program on the instance can read gzipped UserData."""
    supports_imdsv2: bool = True
    """Whether the program on the instance can fetch the UserData when the metadata service requires a token."""
    install_method: str = ""
    """How the dialect installs etcd: ``archive``, ``image``, or empty for the etcd of the operating system."""


class TooLarge(InvalidRequest):
    """The document is too large, even when it is gzipped."""


RENDERERS: dict[str, Renderer] = {
    "cloud-init": Renderer(
        cloud_init.render, cloud_init.render_fetcher, reads_gzip=True, install_method="archive"
    ),
    "coreos-cloudinit": Renderer(
        coreos_cloudinit.render, coreos_cloudinit.render_fetcher, reads_gzip=True, supports_imdsv2=False
    ),
    "ignition": Renderer(ignition.render, ignition.render_fetcher, reads_gzip=False, install_method="image"),
}


def render(dialect: str, spec: MemberSpec, base: bytes) -> bytes:
    """Render a member's complete UserData in this dialect, including the user's own document ``base``.

    Raises InvalidRequest if the document or the settings cannot work with the dialect.
    """
    try:
        document = base_user_data.decode_document(base)
    except ValueError as error:
        raise InvalidRequest(f"BaseUserData {error}") from error
    return _get_renderer(dialect).render(spec, document)


def decode_user_data_and_strip_comments(base: bytes) -> bytes:
    """Return the user's UserData decoded and without comments, so that it can be searched for etcd settings.

    The result is empty if the document cannot be decoded.
    """
    try:
        return base_user_data.strip_comments_and_join_continued_lines(
            base_user_data.decode_document(base)
        ).encode()
    except ValueError:
        return b""


def render_fetcher(dialect: str, url: str, document: bytes) -> bytes:
    """Render short UserData that makes the instance download its full UserData from ``url``.

    ``document`` is the full UserData. The instance verifies the download against its checksum.
    """
    return _get_renderer(dialect).render_fetcher(url, hashlib.sha256(document).hexdigest())


def encode(dialect: str, document: bytes, available_bytes: int) -> str:
    """Encode UserData in base64, and gzip it first if it is too large and the dialect supports gzip.

    Raises TooLarge, with the sizes in the message, if the document exceeds EC2's limit or ``available_bytes``.
    """
    candidates = [document]
    if _get_renderer(dialect).reads_gzip:
        # With mtime=0, the same document always gives the same bytes. Otherwise, every Update would look like a
        # change.
        candidates.append(gzip.compress(document, mtime=0))

    fitting = [
        candidate
        for candidate in candidates
        if len(candidate) <= MAX_USER_DATA_BYTES and _get_base64_length(candidate) <= available_bytes
    ]
    if not fitting:
        smallest = min(candidates, key=len)
        raise TooLarge(
            f"it has {len(smallest)} bytes, EC2 allows {MAX_USER_DATA_BYTES};"
            f" in base64 it has {_get_base64_length(smallest)}, the response has room for {max(available_bytes, 0)}"
        )

    return base64.b64encode(fitting[0]).decode()


def get_imds_http_tokens_option(dialect: str) -> str:
    """Return the value of EC2's metadata option HttpTokens for instances that boot with this dialect.

    The value is ``required``, or ``optional`` if the program that reads the UserData does not support IMDSv2.
    """
    return "required" if _get_renderer(dialect).supports_imdsv2 else "optional"


def _get_renderer(dialect: str) -> Renderer:
    if dialect not in RENDERERS:
        raise InvalidRequest(f"Dialect {dialect!r} must be one of {', '.join(RENDERERS)}")
    return RENDERERS[dialect]


def _get_base64_length(data: bytes) -> int:
    return (len(data) + 2) // 3 * 4
