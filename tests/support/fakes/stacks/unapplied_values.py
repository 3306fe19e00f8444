"""Give a stack values that its members lack, as releases up to 0.21 have done."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from etcd_resize.resources.settings import validation


@contextmanager
def leave_values_unapplied() -> Iterator[None]:
    """Let the updates in this block change the members' parameters for new members only."""
    with patch.object(validation, "find_unnamed_replacement", return_value=None):
        yield
