"""Remember the ``BaseUserData`` that a release before 0.5.0 accepted.

Those releases merged the user's document themselves, and accepted options that later releases refuse. A stack may
keep such a document until the user changes it. This module does no I/O.
"""

from __future__ import annotations

from etcd_resize.model.records import (
    StoredSettings,
)


def get_legacy_merged_document(previous: StoredSettings | None) -> str:
    """Return the ``BaseUserData`` that a release before 0.5.0 accepted and merged, or a dash for a new stack.

    ``previous`` holds the settings before this event, and is None for a new stack. The result is stored in
    ``KeptSettings``.
    """
    if previous is None:
        return "-"
    previous_document = dict(previous.properties).get("BaseUserData", "")
    return previous_document if previous.legacy_user_data is None else previous.legacy_user_data
