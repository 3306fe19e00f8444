"""The user's AWS account, with the credentials and the region of the AWS CLI."""

from __future__ import annotations

import os
import threading
from datetime import UTC, datetime
from functools import cache, cached_property
from typing import Any

import boto3
from botocore.config import Config

from etcd_resize.aws import kept_alive, retry_throttled
from etcd_resize_cli.problem import Failed

FUNCTION_SECONDS = 930.0
"""How long a function may take to answer: more than Lambda gives it."""
ONCE = Config(read_timeout=FUNCTION_SECONDS, retries={"total_max_attempts": 1})
"""For Lambda: boto3 must not call a function again that is still running."""
PATIENTLY = Config(retries={"mode": "standard", "total_max_attempts": 8})
"""For all other services: CloudFormation limits the requests per second."""


class Account:
    """One account in one region."""

    def __init__(self, region: str = "", profile: str = "") -> None:
        # boto3 does not read AWS_REGION, which the AWS CLI prefers
        named = region or os.environ.get("AWS_REGION") or None
        self._profile = profile
        self._session = boto3.Session(profile_name=profile or None, region_name=named)
        self._cached, self._making = cache(self._client), threading.Lock()

    @property
    def region(self) -> str:
        """Raises Failed if the user has set no region."""
        if not self._session.region_name:
            raise Failed("no region is set: run aws configure, or add an option like --region eu-central-1")
        return str(self._session.region_name)

    def client(self, service: str, region: str = "") -> Any:
        """The client for a service. Threads may share it, but not the session that makes it."""
        with self._making:
            return self._cached(service, region)

    def _client(self, service: str, region: str) -> Any:
        where = region or self.region
        if service == "lambda":
            client = self._session.client(service, region_name=where, config=ONCE)
            client.meta.events.register("needs-retry", retry_throttled)  # a throttled function has not run
            return kept_alive(client)
        return self._session.client(service, region_name=where, config=PATIENTLY)

    def in_region(self, region: str) -> Account:
        """The same account in another region."""
        return Account(region, self._profile)

    def seconds_left(self) -> float | None:
        """How long the credentials last; None if they do not end, or do not say when. boto3 renews them if it can."""
        credentials = self._session.get_credentials()
        if credentials is None:
            return None
        credentials.get_frozen_credentials()
        end: datetime | None = getattr(credentials, "_expiry_time", None)  # boto3 has no public name for it
        return (end - datetime.now(UTC)).total_seconds() if end else None

    @cached_property
    def number(self) -> str:
        """The account's ID."""
        return str(self.client("sts").get_caller_identity()["Account"])
