"""Remember the ``BaseUserData`` that a release before 0.5.0 accepted.

Those releases merged the user's document themselves, and accepted options that later releases refuse. A stack may
keep such a document until the user changes it. This module does no I/O.
"""

from __future__ import annotations

from etcd_resize.model.records import (
    StoredSettings,
)


def get_legacy_base_user_data(previous: StoredSettings | None) -> str:
    """Return the value that the parameter ``BaseUserData`` had before the upgrade to etcd-resize 0.5.0.

    The result is a dash if a later release created the stack. ``previous`` holds the settings before this event,
    and is None for a new stack. The result is stored in ``StoredSettings``.
    """
    if previous is None:
        return "-"
    previous_document = dict(previous.properties).get("BaseUserData", "")
    return previous_document if previous.legacy_user_data is None else previous.legacy_user_data
