"""Format and parse the S3 keys of the etcd logs that instances upload.

A cluster's name begins with a letter, so its folder cannot collide with the folder of the logs.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import UTC, datetime

from etcd_resize.model.identity import DesiredMember

LOG_FOLDER = "_logs"
"""The only folder of the stack's bucket to which an instance uploads its log."""
REQUESTED_LOG_FOLDER = f"{LOG_FOLDER}/requested"
"""The folder of the logs that ``etcd-resize logs`` requests. A lifecycle rule in template.yaml expires them."""
SAVED_LOG_FOLDER = f"{LOG_FOLDER}/saved"
"""The folder of the logs of members that left or failed to join. A lifecycle rule in template.yaml expires them."""
MAX_LOG_HOURS = 9999
"""The longest period that an agent accepts."""

_TIME_FORMAT = "%Y%m%dT%H%M%SZ"
_FILE_NAME_PATTERN = re.compile(
    r"/(?P<member>[^/]+)/(?P<time>\d{8}T\d{6}Z)-(?P<instance>i-[0-9a-f]+)-\w+\.log\.gz\Z"
)


@dataclass(frozen=True)
class StoredLog:
    """An etcd log in the stack's bucket."""

    key: str
    member: str
    instance: str
    uploaded_at: datetime


def format_member_prefix(folder: str, cluster: str, member: str) -> str:
    """Return the key prefix of all logs of one member in this folder."""
    return f"{folder}/{cluster}/{member}/"


def format_log_key(folder: str, member: DesiredMember, now: float, token: str) -> str:
    """Return the key for a log that is uploaded now. ``token`` keeps concurrent uploads apart."""
    prefix = format_member_prefix(folder, member.identity.cluster, member.name)
    return f"{prefix}{datetime.fromtimestamp(now, UTC):{_TIME_FORMAT}}-{member.instance}-{token}.log.gz"


def parse_log_key(key: str) -> StoredLog | None:
    """Parse the key of a log, or return None if the object is not a log."""
    if not (match := _FILE_NAME_PATTERN.search(key)):
        return None
    try:
        return StoredLog(key, match["member"], match["instance"], datetime.fromisoformat(match["time"]))
    except ValueError:
        return None
