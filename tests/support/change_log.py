"""Collect the changes that the functions log."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from logging.handlers import BufferingHandler

from etcd_resize import change_log
from etcd_resize.model.change_record import parse_change_record


@contextmanager
def collect_changes() -> Iterator[list[tuple[str, str, str]]]:
    """Yield a list that has the action, the subject and the outcome of each change once the block has ended."""
    changes: list[tuple[str, str, str]] = []
    handler = BufferingHandler(capacity=10_000)
    change_log.logger.setLevel(logging.INFO)
    change_log.logger.addHandler(handler)
    try:
        yield changes
    finally:
        change_log.logger.removeHandler(handler)
        change_log.logger.setLevel(logging.NOTSET)

    records = (parse_change_record(line.getMessage()) for line in handler.buffer)
    changes += [(record.action, record.subject, record.outcome) for record in records if record]
