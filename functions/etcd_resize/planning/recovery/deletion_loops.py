"""Recognize the loops that delete keys in many directories, so that ``history`` shows each as one entry.

A window is the part of a history between two recorded times, which is normally one minute.
"""

from __future__ import annotations

import re
import zlib
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from operator import itemgetter
from statistics import median

from etcd_resize.planning.recovery.key_history import HistoryClock, extract_directory, find_shared_prefix

MIN_LOOP_DIRECTORIES = 20
"""The number of directories in one window from which their deletions count as a loop."""
MAX_SEPARATE_LOOPS = 4
"""The number of loops under one prefix beyond which they count as parts of a single loop."""
MIN_BUSY_WINDOWS = 3
"""The number of windows with deletions from which a directory is busy by itself, and so no part of a loop."""
BUSY_VISIT_FACTOR = 10
"""How many times as often as the others a directory must be visited within a window to be busy by itself."""
MAX_UNNUMBERED_DIRECTORIES = 2
"""The most directories without a number that are strays in a loop over numbered ones, instead of a part of it."""
_MAX_SAMPLE_SIZE = 1000
"""The most directories that are remembered of one window."""
_DIGIT_PATTERN = re.compile(rb"[0-9]")


class DeletionLoops:
    """The loops of one history."""

    def __init__(self, first_keys: Iterable[tuple[int, bytes]], clock: HistoryClock) -> None:
        """Find the loops, given the revision and the first key of each request, oldest first."""
        deletions = ((clock.find_window(revision), extract_directory(key)) for revision, key in first_keys)
        samples = {
            window: _sample_visits(map(itemgetter(1), requests))
            for window, requests in groupby(deletions, itemgetter(0))
        }
        self._busy_directories = _find_busy_directories(list(samples.values()))

        self._prefixes = defaultdict[int, list[bytes]](list)
        for window, visits in samples.items():
            for prefix in _find_loop_prefixes(sorted(visits.keys() - self._busy_directories)):
                # A loop can have too few directories in its first or its last window to be recognized there.
                for adjacent in (window - 1, window, window + 1):
                    self._prefixes[adjacent].append(prefix)

        self._widen_prefixes()
        self._unnumbered_counts = Counter[bytes]()
        self._count_unnumbered_directories(samples)

    def _widen_prefixes(self) -> None:
        """Give a loop the same prefix in each of its windows, although each window shows only a part of it."""
        all_prefixes = sorted({prefix for prefixes in self._prefixes.values() for prefix in prefixes})
        for prefixes in self._prefixes.values():
            prefixes[:] = {next(filter(prefix.startswith, all_prefixes)) for prefix in prefixes}

    def _count_unnumbered_directories(self, samples: Mapping[int, Counter[bytes]]) -> None:
        """Count for each loop the directories that have no number after its prefix."""
        for window, visits in samples.items():
            for directory in visits:
                prefix = self._match_prefix(window, directory)
                if prefix is not None and not _DIGIT_PATTERN.search(directory, len(prefix)):
                    self._unnumbered_counts[prefix] += 1

    def _match_prefix(self, window: int, directory: bytes) -> bytes | None:
        for prefix in self._prefixes.get(window, ()):
            if directory.startswith(prefix) and directory != prefix:
                return None if directory in self._busy_directories else prefix
        return None

    def find_prefix(self, window: int, directory: bytes) -> bytes | None:
        """Return the prefix of the loop to which a deletion belongs, or None if it belongs to no loop."""
        prefix = self._match_prefix(window, directory)
        if prefix is None or self._unnumbered_counts[prefix] > MAX_UNNUMBERED_DIRECTORIES:
            return prefix
        return prefix if _DIGIT_PATTERN.search(directory, len(prefix)) else None


def _sample_visits(directories: Iterable[bytes]) -> Counter[bytes]:
    """Count how often the deletions enter each directory. If there are too many, keep an even sample."""
    visits = Counter[bytes]()
    stride = 1

    for directory, _ in groupby(directories):
        if directory in visits or zlib.crc32(directory) % stride == 0:
            visits[directory] += 1
        if len(visits) <= _MAX_SAMPLE_SIZE:
            continue

        stride *= 2
        frequent = dict(visits.most_common(MIN_LOOP_DIRECTORIES))
        sampled = {name: count for name, count in visits.items() if zlib.crc32(name) % stride == 0}
        visits = Counter(frequent | sampled)

    return visits


def _find_busy_directories(samples: Sequence[Counter[bytes]]) -> set[bytes]:
    """Return the directories to which the deletions return again and again, as those of a consumer do."""
    window_counts = Counter(directory for visits in samples for directory in visits)
    busy = {directory for directory, count in window_counts.items() if count >= MIN_BUSY_WINDOWS}

    for visits in samples:
        limit = BUSY_VISIT_FACTOR * median(visits.values() or [0])
        busy.update(directory for directory, count in visits.items() if count >= limit)
    return busy


def _find_loop_prefixes(directories: Sequence[bytes]) -> Iterator[bytes]:
    """Yield the prefixes under which many of these sorted directories lie, and leave out the stray ones."""
    pending = [directories]
    while pending:
        candidates = pending.pop()
        if len(candidates) < MIN_LOOP_DIRECTORIES:
            continue

        shared = find_shared_prefix(candidates)
        next_byte = itemgetter(slice(len(shared), len(shared) + 1))
        branches = {byte: list(branch) for byte, branch in groupby(candidates, next_byte)}
        large = {byte: branch for byte, branch in branches.items() if len(branch) >= MIN_LOOP_DIRECTORIES}
        stray_count = len(candidates) - sum(map(len, large.values()))

        is_numbered = any(byte.isdigit() for byte in large)
        if is_numbered or stray_count >= MIN_LOOP_DIRECTORIES or len(large) > MAX_SEPARATE_LOOPS:
            yield shared.rstrip(b"0123456789")
        else:
            pending += large.values()
