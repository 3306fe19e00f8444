"""Parse a time in the past, as people write it."""

from __future__ import annotations

import math
import re
from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone
from itertools import product
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from etcd_resize_cli.errors import CommandError

SECONDS_BY_UNIT = {
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3600),
    **dict.fromkeys(("d", "day", "days"), 86_400),
}
EXAMPLES = 'like "2027-01-04 14:05", "2027-01-04 14:05 +01:00", 2027-01-04T13:05:30Z, "20 minutes ago" or 20m'
UTC_NAMES = frozenset({"z", "utc", "gmt"})
ZONES_WITH_UNIQUE_NAMES = (
    "Europe/Lisbon",
    "Europe/Berlin",
    "Europe/Athens",
    "America/New_York",
    "Asia/Tokyo",
)
"""The zones whose abbreviations, such as CET and CEST, have only one meaning. CST, IST, BST and PST have several."""

_AMOUNT_PATTERN = re.compile(rf"([0-9]{{1,12}}) ?({'|'.join(SECONDS_BY_UNIT)})(?![a-z]) ?")
_DURATION_PATTERN = re.compile(rf"(?:{_AMOUNT_PATTERN.pattern})+(?:ago)?")
# datetime.fromisoformat alone would take a date for midnight, and the zone of "2027-01-04+01:00" for a time of day.
_ISO_PATTERN = re.compile(
    r"(?P<date>\d{4}-\d\d-\d\d|\d{8})[t ]"
    r"(?P<time>\d\d?:\d\d(?::\d\d(?:[.,]\d+)?)?|\d{4}(?:\d\d)?) ?"
    r"(?:(?:utc|gmt)?(?P<offset_sign>[+-])(?P<hours>\d\d|\d(?!\d))(?::?(?P<minutes>[0-5]\d))?)? ?"
    r"(?P<name>(?![ap]m$)[a-z][a-z/_]*)?",
    re.ASCII,
)


def parse_past_time(text: str, now: float) -> int:
    """Return the seconds since the epoch, rounded down, of an ISO 8601 time or of a duration before ``now``.

    A time without a zone is local. Raise CommandError unless the text means exactly one time that has passed.
    """
    normalized = " ".join(text.lower().split())
    if _DURATION_PATTERN.fullmatch(normalized):
        amounts = _AMOUNT_PATTERN.findall(normalized)
        seconds = now - sum(int(number) * SECONDS_BY_UNIT[unit] for number, unit in amounts)
    elif match := _ISO_PATTERN.fullmatch(normalized):
        seconds = _parse_iso_time(text, match)
    else:
        raise CommandError(
            f"cannot read the time {text!r}: give a date and a time of day, or an age, as one argument,"
            f" {EXAMPLES}"
        )

    if seconds > now:
        local_now = datetime.fromtimestamp(now).astimezone()
        raise CommandError(f"{text!r} lies in the future: it is now {local_now:%Y-%m-%d %H:%M:%S %z}")
    if seconds < 1:
        raise CommandError(f"{text!r} is too long ago: give a later time")
    return math.floor(seconds)


def _parse_iso_time(text: str, match: re.Match[str]) -> float:
    """Return the seconds since the epoch. Raise CommandError if the time is ambiguous, or does not exist."""
    time_of_day = re.sub(r"^\d:", r"0\g<0>", match["time"])
    offset = (
        f"{match['offset_sign']}{match['hours']:0>2}:{match['minutes'] or '00'}"
        if match["offset_sign"]
        else ""
    )
    try:
        moment = datetime.fromisoformat(f"{match['date']}T{time_of_day}{offset}")
        if match["name"]:
            moment = _apply_zone_name(text, moment, match["name"])
        # The two differ only for a local time at a change of the clocks (PEP 495).
        first, second = moment.timestamp(), moment.replace(fold=1).timestamp()
    except (ValueError, OverflowError) as error:
        raise CommandError(f"the time {text!r} does not exist: {error}") from error

    if first < second:
        choices = (datetime.fromtimestamp(seconds).astimezone().isoformat() for seconds in (first, second))
        raise CommandError(
            f"the local time {text!r} is ambiguous, because the clocks were set back: give {' or '.join(choices)}"
        )
    if first > second:
        raise CommandError(
            f"the local time {text!r} does not exist, because the clocks were set forward: give another one, or add"
            " its zone"
        )
    return first


def _apply_zone_name(text: str, moment: datetime, name: str) -> datetime:
    """Return the time in the named zone. Raise CommandError unless that name means exactly one offset from UTC."""
    if name in UTC_NAMES:
        if not moment.utcoffset():
            return moment.replace(tzinfo=UTC)
    elif moment.tzinfo:  # The name only repeats the offset, as in "+0100 CET".
        return moment
    else:
        # A name must fit the season, because people also write CET for a time in summer.
        for zone, fold in product(ZONES_WITH_UNIQUE_NAMES, (0, 1)):
            with suppress(ZoneInfoNotFoundError):
                candidate = moment.replace(tzinfo=ZoneInfo(zone), fold=fold)
                if candidate.tzname() == name.upper():
                    return candidate.replace(tzinfo=timezone(candidate.utcoffset() or timedelta()))

    raise CommandError(
        f"the zone in {text!r} is unknown or ambiguous: write its offset from UTC instead, like"
        f' "{moment:%Y-%m-%d %H:%M:%S} +01:00" or "{moment:%Y-%m-%d %H:%M:%S} -06:00"'
    )
