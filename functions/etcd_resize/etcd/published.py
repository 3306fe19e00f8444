"""Fetch the etcd releases that were published on GitHub after this code, together with their checksums."""

from __future__ import annotations

import logging
import os
import ssl
import time
import urllib.request
from collections.abc import Mapping
from functools import partial
from http import HTTPStatus
from http.client import HTTPException
from urllib.error import HTTPError
from urllib.parse import urlsplit

from etcd_resize.errors import Refused
from etcd_resize.etcd import releases
from etcd_resize.instance.reachability import FAKE_INTERNET_VARIABLE, retry_read
from etcd_resize.model.specs import ArchiveChecksums
from etcd_resize.model.versions import parse_version

REQUEST_TIMEOUT_SECONDS = 5.0
MAX_DOWNLOAD_BYTES = 65_536
"""The maximum number of bytes that are read from a response."""
CACHE_TTL_SECONDS = 3600.0
"""How long a function waits before it queries GitHub again, whether or not the last query succeeded."""
MAX_MISSING_PATCHES = 2
"""The search for newer patch releases ends after this many consecutive missing numbers. etcd may skip a number if a
release has failed."""

logger = logging.getLogger(__name__)
_release_cache: dict[tuple[int, int], tuple[float, ArchiveChecksums]] = {}
"""For each minor version, the time of the last query to GitHub, and the releases that are not in the built-in table."""


class Unpublished(Refused):
    """GitHub has responded, but the release does not exist for Linux."""


def fetch_checksums(version: str, url_template: str = releases.RELEASE_URL_TEMPLATE) -> Mapping[str, str]:
    """Download the SHA-256 checksums of a release's Linux archives, by architecture.

    ``url_template`` is the URL of the directory with a release's files. Raises Unpublished if there is no such
    release, and Refused if GitHub cannot be reached.
    """
    url = request_url = f"{url_template.format(version=version)}/{releases.CHECKSUMS_FILE}"
    context = None
    if local_host := os.environ.get(FAKE_INTERNET_VARIABLE):
        request_url = urlsplit(url)._replace(scheme="https", netloc=local_host).geturl()
        context = ssl.create_default_context(cafile=os.environ.get("AWS_CA_BUNDLE"))
    try:
        with retry_read(
            partial(urllib.request.urlopen, request_url, timeout=REQUEST_TIMEOUT_SECONDS, context=context)
        ) as response:
            return releases.parse_checksums(
                response.read(MAX_DOWNLOAD_BYTES).decode(errors="replace"), version
            )
    except (OSError, HTTPException) as problem:
        if isinstance(problem, HTTPError) and problem.code == HTTPStatus.NOT_FOUND:
            raise Unpublished(
                f"etcd has no release {version}, because there is no {url}", "choose another version"
            ) from problem
        raise Refused(f"cannot read {url} ({problem})", "try again later") from problem
    except ValueError as problem:
        raise Unpublished(f"{url} {problem}", "choose another version, or try again later") from problem


def fetch_newer_releases(
    version: str, known: ArchiveChecksums = releases.ARCHIVE_CHECKSUMS
) -> ArchiveChecksums:
    """Find newer etcd patch releases on GitHub, and return their checksums by version and architecture.

    ``version`` is the cluster's version. The search covers the releases of the same minor version that are newer
    than the ``known`` releases. This can include ``version`` itself.

    The result is empty for a cluster that is older than all known releases, because such a cluster uses the etcd of
    its operating system.

    Raise Refused if GitHub cannot be reached.
    """
    newest = releases.find_newer_patch_release(version, known) or version
    if not releases.uses_archives_by_default(newest):
        return {}
    minor, _, patch = newest.rpartition(".")
    number = int(patch) + (newest in known)
    archives: dict[str, Mapping[str, str]] = {}
    missing = 0
    while missing < MAX_MISSING_PATCHES:
        name = f"{minor}.{number}"
        try:
            archives[name] = fetch_checksums(name)
            missing = 0
        except Unpublished:
            missing += 1
        number += 1
    return archives


def fetch_newer_releases_cached(version: str) -> ArchiveChecksums:
    """Return the checksums of the etcd patch releases on GitHub that are newer than the built-in table.

    The built-in table is ``releases.ARCHIVE_CHECKSUMS``. Only the minor version of ``version`` is searched. GitHub
    is queried at most once an hour. If GitHub cannot be reached, a warning is logged, and the previous result is
    returned.
    """
    current = parse_version(version)
    if current is None:
        return {}
    fetched_at, archives = _release_cache.get(current[:2], (-CACHE_TTL_SECONDS, {}))
    if not 0 <= time.time() - fetched_at < CACHE_TTL_SECONDS:
        try:
            archives = {
                **archives,
                **fetch_newer_releases(version, {**archives, **releases.ARCHIVE_CHECKSUMS}),
            }
        except Refused as reason:
            logger.warning("%s", reason)
        _release_cache[current[:2]] = time.time(), archives
    return archives
