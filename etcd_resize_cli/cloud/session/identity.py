"""Look up the user's IAM identity in the background, so that the functions can log who has asked for a change."""

from __future__ import annotations

import atexit
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import copy_context
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.background import run_in_daemon_thread

GRACE_SECONDS = 0.25
"""How long the command waits, once, for a lookup that is slower than the calls that have run beside it."""


class IdentityLookup:
    """A call of GetCallerIdentity whose failure is never reported, because no command depends on it."""

    def __init__(self) -> None:
        self.is_wanted = False
        """Whether the subcommand can ask a function for a change."""
        self._response: Future[dict[str, Any]] | None = None
        self._grace_seconds = GRACE_SECONDS

    def start(self, get_client: Callable[[], Any]) -> None:
        """Start the lookup with a client of STS, unless it is not wanted or has already started."""
        if self._response or not self.is_wanted:
            return

        context = copy_context()
        context.run(denials.record_into, denials.Log())
        self._response = run_in_daemon_thread(lambda: context.run(lambda: get_client().get_caller_identity()))

        # OpenSSL's cleanup at the exit can crash a thread that is connecting.
        atexit.register(self.get_arn)

    def get_arn(self) -> str:
        """Return the ARN of the identity, or an empty string if it is not known in time."""
        if self._response is None:
            return ""

        timeout = self._grace_seconds
        self._grace_seconds = 0.0
        try:
            return str(self._response.result(timeout).get("Arn", ""))
        except (BotoCoreError, ClientError, OSError):  # TimeoutError is an OSError.
            return ""
