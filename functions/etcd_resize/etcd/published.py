"""Fetch the etcd releases that were published on GitHub after this code, together with their checksums."""

from __future__ import annotations

import logging
import math
import os
import ssl
import time
import urllib.request
from collections.abc import Iterator, Mapping
from http import HTTPStatus
from http.client import HTTPException
from urllib.error import HTTPError
from urllib.parse import urlsplit

from etcd_resize.errors import Refused
from etcd_resize.etcd import releases
from etcd_resize.instance.reachability import FAKE_INTERNET_VARIABLE, retry_read
from etcd_resize.model.formats.versions import parse_version
from etcd_resize.model.specs import ArchiveChecksums

REQUEST_TIMEOUT_SECONDS = 5.0
MAX_DOWNLOAD_BYTES = 65_536
"""The maximum number of bytes that are read from a response."""
CACHE_TTL_SECONDS = 3600.0
"""How long a function waits before it queries GitHub again, whether or not the last query succeeded."""
RESUME_AFTER_SECONDS = 50.0
"""How long a function waits instead if its search was cut short after it had found releases."""
MAX_MISSING_PATCHES = 2
"""The search for newer patch releases ends after this many consecutive missing numbers. etcd may skip a number if a
release has failed."""

logger = logging.getLogger(__name__)
_release_cache: dict[tuple[int, int], tuple[float, ArchiveChecksums]] = {}
"""For each minor version, the time of the next query to GitHub, and the releases that are not in the built-in table."""


class Unpublished(Refused):
    """GitHub has responded, but the release does not exist for Linux."""


def fetch_checksums(
    version: str, url_template: str = releases.RELEASE_URL_TEMPLATE, deadline: float = math.inf
) -> Mapping[str, str]:
    """Download the SHA-256 checksums of a release's Linux archives, by architecture.

    ``url_template`` is the URL of the directory with a release's files. Raises Unpublished if there is no such
    release, and Refused if GitHub cannot be reached before ``deadline``, which is a value of ``time.monotonic``.
    """
    url = request_url = f"{url_template.format(version=version)}/{releases.CHECKSUMS_FILE}"
    context = None
    if local_host := os.environ.get(FAKE_INTERNET_VARIABLE):
        request_url = urlsplit(url)._replace(scheme="https", netloc=local_host).geturl()
        context = ssl.create_default_context(cafile=os.environ.get("AWS_CA_BUNDLE"))

    def download() -> bytes:
        timeout = min(REQUEST_TIMEOUT_SECONDS, deadline - time.monotonic())
        if timeout <= 0:
            raise TimeoutError("the time for the lookup is up")
        with urllib.request.urlopen(request_url, timeout=timeout, context=context) as response:  # noqa: S310 - The URL is ours.
            return bytes(response.read(MAX_DOWNLOAD_BYTES))

    try:
        return releases.parse_checksums(retry_read(download, deadline).decode(errors="replace"), version)
    except (OSError, HTTPException) as problem:
        if isinstance(problem, HTTPError) and problem.code == HTTPStatus.NOT_FOUND:
            raise Unpublished(
                f"etcd has no release {version}, because there is no {url}", "choose another version"
            ) from problem
        raise Refused(f"cannot read {url} ({problem})", "try again later") from problem
    except ValueError as problem:
        raise Unpublished(f"{url} {problem}", "choose another version, or try again later") from problem


def fetch_newer_releases(version: str) -> ArchiveChecksums:
    """Find newer etcd patch releases on GitHub, and return their checksums by version and architecture.

    ``version`` is the cluster's version. The search covers the releases of the same minor version that are newer
    than those in ``releases.ARCHIVE_CHECKSUMS``. This can include ``version`` itself.

    The result is empty for a cluster that is older than all known releases, because such a cluster uses the etcd of
    its operating system.

    Raise Refused if GitHub cannot be reached.
    """
    return dict(_iter_newer_releases(version, releases.ARCHIVE_CHECKSUMS, math.inf))


def _iter_newer_releases(
    version: str, known: ArchiveChecksums, deadline: float
) -> Iterator[tuple[str, Mapping[str, str]]]:
    """Yield the version and the checksums of each release that ``fetch_newer_releases`` returns, oldest first."""
    newest = releases.find_newer_patch_release(version, known) or version
    if not releases.uses_archives_by_default(newest):
        return

    minor, _, patch = newest.rpartition(".")
    number = int(patch) + (newest in known)
    missing = 0
    while missing < MAX_MISSING_PATCHES:
        name = f"{minor}.{number}"
        try:
            yield name, fetch_checksums(name, deadline=deadline)
            missing = 0
        except Unpublished:
            missing += 1
        number += 1


def fetch_newer_releases_cached(version: str, timeout: float = math.inf) -> ArchiveChecksums:
    """Return the checksums of the etcd patch releases on GitHub that are newer than the built-in table.

    The built-in table is ``releases.ARCHIVE_CHECKSUMS``. Only the minor version of ``version`` is searched. GitHub
    is searched once an hour. If it cannot be reached, or the search takes more than ``timeout`` seconds, a warning is
    logged, and the releases found so far are returned.
    """
    current = parse_version(version)
    if current is None:
        return {}

    expires_at, cached = _release_cache.get(current[:2], (0.0, {}))
    if 0 < expires_at - time.time() <= CACHE_TTL_SECONDS:
        return cached

    archives = dict(cached)
    lifetime = CACHE_TTL_SECONDS
    known = {**cached, **releases.ARCHIVE_CHECKSUMS}
    try:
        # The update keeps the releases that were found before an error.
        archives.update(_iter_newer_releases(version, known, time.monotonic() + timeout))
    except Refused as reason:
        logger.warning("%s", reason)
        if archives != cached:
            lifetime = RESUME_AFTER_SECONDS

    _release_cache[current[:2]] = time.time() + lifetime, archives
    return archives
