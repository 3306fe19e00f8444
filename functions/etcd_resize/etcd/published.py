"""The releases that etcd has published on GitHub since this release of the stack, with the checksums beside them."""

from __future__ import annotations

import logging
import os
import time
import urllib.request
from collections.abc import Mapping
from http import HTTPStatus
from http.client import HTTPException
from urllib.error import HTTPError
from urllib.parse import urlsplit

from etcd_resize.errors import Refused
from etcd_resize.etcd import releases
from etcd_resize.instance.agent import LOCAL
from etcd_resize.model.specs import Archives

ANSWER_SECONDS = 5.0
LIMIT = 65_536
"""Bytes of an answer that are read."""
KEPT_SECONDS = 3600.0
"""For so long, a function does not ask GitHub again, whatever the answer was."""
SKIPPED = 2
"""After so many missing numbers there is no newer patch release. etcd may skip one, if a release has failed."""

logger = logging.getLogger(__name__)
_answers: dict[tuple[int, int], tuple[float, Archives]] = {}
"""When GitHub was asked for a minor version, and the releases that are not in the table."""


class Unpublished(Refused):
    """GitHub has answered, and there is no such release for Linux."""


def checksums(version: str, folder: str = releases.FOLDER) -> Mapping[str, str]:
    """The sha256 of a release's archives for Linux, by architecture. ``folder``: the URL of a release's files.

    Raises Unpublished, or Refused if GitHub cannot be reached.
    """
    url = address = f"{folder.format(version=version)}/{releases.SUMS}"
    if local := os.environ.get(LOCAL):
        address = urlsplit(url)._replace(scheme="https", netloc=local).geturl()
    try:
        with urllib.request.urlopen(address, timeout=ANSWER_SECONDS) as answer:  # noqa: S310 - GitHub, or a test
            return releases.checksums(answer.read(LIMIT).decode(errors="replace"), version)
    except (OSError, HTTPException) as problem:
        if isinstance(problem, HTTPError) and problem.code == HTTPStatus.NOT_FOUND:
            raise Unpublished(
                f"etcd has no release {version}, because there is no {url}", "name another one"
            ) from problem
        raise Refused(f"cannot read {url} ({problem})", "try again later") from problem
    except ValueError as problem:
        raise Unpublished(f"{url} {problem}", "name another release, or try again later") from problem


def newer(version: str, known: Archives = releases.ARCHIVES) -> Archives:
    """The patch releases that are newer than the ``known`` ones of the same minor version.

    ``version``: of the cluster. If it is newer than the known ones, it is among them. There is none for a cluster that
    is older than all known releases: it has the etcd of its operating system. Raises Refused if GitHub cannot be
    reached.
    """
    newest = releases.newest_patch(version, known) or version
    if not releases.has_archives(newest):
        return {}
    minor, _, patch = newest.rpartition(".")
    number = int(patch) + (newest in known)
    archives: dict[str, Mapping[str, str]] = {}
    missing = 0
    while missing < SKIPPED:
        name = f"{minor}.{number}"
        try:
            archives[name] = checksums(name)
            missing = 0
        except Unpublished:
            missing += 1
        number += 1
    return archives


def newer_of_last_hour(version: str) -> Archives:
    """The same for a function: the answer may be an hour old, and without one the earlier answer counts."""
    current = releases.parse(version)
    if current is None:
        return {}
    at, archives = _answers.get(current[:2], (-KEPT_SECONDS, {}))
    if not 0 <= time.time() - at < KEPT_SECONDS:
        try:
            archives = {**archives, **newer(version, {**archives, **releases.ARCHIVES})}
        except Refused as reason:
            logger.warning("%s", reason)
        _answers[current[:2]] = time.time(), archives
    return archives
