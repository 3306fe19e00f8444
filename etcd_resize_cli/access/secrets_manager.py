"""Stores a client's files or password in Secrets Manager, without overwriting those of another client."""

from __future__ import annotations

import json
import shlex
import uuid
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize_cli.access.bundles import BUNDLE_FILE_NAMES, DEFAULT_INSTALL_PATH, KeyCheck
from etcd_resize_cli.access.keys import KEY_FILE
from etcd_resize_cli.errors import CommandError

OWNER = "client"
"""The key in a secret's JSON that says whose files it has."""
CLAIM = "claim"
"""The key of a random text, which tells apart two commands for one owner until the files are stored."""
EMPTY = "{}"
"""The value that releases a claim. A secret that has had a value can never be without one again."""
NOT_FOUND, EXISTS = "ResourceNotFoundException", "ResourceExistsException"


@dataclass(frozen=True)
class Version:
    """One version of a secret. The ID is empty if the secret has no value, or does not exist."""

    id: str = ""
    text: str = EMPTY

    @property
    def successor(self) -> str:
        """Derive the ID of the next version.

        Secrets Manager refuses a second value for one ID. So of two commands that have read the same version, only one
        can replace it: this is a compare-and-swap.
        """
        return str(uuid.uuid5(uuid.NAMESPACE_URL, f"etcd-resize:{self.id}"))


class Secret:
    """A secret that one command writes to. It may exist without a value, because its user has chosen a KMS key."""

    def __init__(self, manager: Any, name: str) -> None:
        self._manager, self.name = manager, name
        self._claim: Version | None = None
        self._was_created = False

    def read(self) -> Version:
        """Read the current version. AWS gives the same error for a missing secret and for one without a value."""
        try:
            response = self._manager.get_secret_value(SecretId=self.name)
        except ClientError as error:
            if _get_code(error) == NOT_FOUND:
                return Version()
            self._raise_if_scheduled_for_deletion(error)
            raise
        return Version(response["VersionId"], response.get("SecretString", ""))

    def claim(self, text: str) -> Version:
        """Create the secret with this value, or fill it if it is empty. Raise Failed if it has a value."""
        first = Version(Version().successor, text)
        try:
            self._manager.create_secret(Name=self.name, SecretString=text, ClientRequestToken=first.id)
        except ClientError as error:
            # The secret may exist, whatever the error is. Its user may lack the permission to create one, or
            # may have given an ARN.
            self._raise_if_scheduled_for_deletion(error)
            self._claim = self._fill(text, error)
        else:
            self._claim, self._was_created = first, True
        return self._claim

    def release(self) -> None:
        """Undo ``claim``, unless the value has changed since. Only a secret that ``claim`` has created is deleted."""
        if self._claim is None:
            return
        with suppress(
            BotoCoreError, ClientError, CommandError
        ):  # The caller reports the error that led here.
            if not self._was_created:
                self.swap(self._claim, EMPTY)
            elif self.read() in {self._claim, Version()}:  # A read may not show the new secret yet.
                self._manager.delete_secret(SecretId=self.name, ForceDeleteWithoutRecovery=True)

    def swap(self, current: Version, text: str) -> Version:
        """Replace the version ``current``. Raise Failed if another command has replaced it first."""
        new = Version(current.successor, text)
        try:
            self._manager.put_secret_value(SecretId=self.name, SecretString=text, ClientRequestToken=new.id)
        except ClientError as error:
            if _get_code(error) == EXISTS:
                raise CommandError(
                    f"another command has written to the secret {self.name}: choose another name"
                ) from error
            raise
        return new

    def overwrite(self, text: str) -> None:
        """Replace whichever version is current."""
        self._manager.put_secret_value(SecretId=self.name, SecretString=text)

    def _fill(self, text: str, creation_error: ClientError) -> Version:
        """Write the first value of an existing secret. Raise ``creation_error`` if there is no such secret."""
        current = self.read()
        if current.text != EMPTY:
            raise CommandError(f"the secret {self.name} exists, and has a value: choose another name")
        try:
            return self.swap(current, text)
        except ClientError as error:
            if _get_code(error) == NOT_FOUND:
                raise creation_error from error
            raise

    def _raise_if_scheduled_for_deletion(self, error: ClientError) -> None:
        """Translate AWS's error. Its code also has other causes, so only its message is evidence."""
        if _get_code(error) == "InvalidRequestException" and "for deletion" in str(error):
            raise CommandError(
                f"the secret {self.name} is scheduled for deletion: choose another name with --secret, or run aws"
                f" secretsmanager restore-secret --secret-id {shlex.quote(self.name)}"
            ) from error


class SecretBundle:
    """The files of a client in a secret: JSON with a text for each file."""

    install_path = DEFAULT_INSTALL_PATH
    """Where the application reads the files."""

    def __init__(self, secret: Secret, owner: str) -> None:
        """``owner`` names the stack and the client."""
        self._secret, self._owner, self.name = secret, owner, secret.name
        self._reserved = Version()

    @contextmanager
    def reserve(self, check_key: KeyCheck) -> Iterator[None]:
        """Claim the secret, and release it after an error. Raise Failed if it has something of another client."""
        self._reserved = self._secret.read()
        if self._reserved.text == EMPTY:
            self._reserved = self._secret.claim(json.dumps({OWNER: self._owner, CLAIM: str(uuid.uuid4())}))
        elif KEY_FILE in (content := self._parse(self._reserved)) and (conflict := check_key(content)):
            raise CommandError(f"the secret {self.name} has {conflict}: choose another name with --secret")
        try:
            yield
        except BaseException:
            self._secret.release()
            raise

    def store_files(self, files: Mapping[str, str]) -> None:
        """Write the files into the reserved secret. Its other keys stay, such as the password."""
        content = self._parse(self._reserved)
        if KEY_FILE in content:
            # No other client can take a secret that has a key. A swap would fail after a return to AWSPREVIOUS.
            self._secret.overwrite(json.dumps({**self._parse(self._secret.read()), **files}))
        else:
            content.pop(CLAIM, None)
            self._secret.swap(self._reserved, json.dumps({**content, **files}))

    def _parse(self, version: Version) -> dict[str, str]:
        """Deserialize a version. Raise Failed if it does not name this client as its owner."""
        with suppress(ValueError):
            if isinstance(content := json.loads(version.text), dict) and content.get(OWNER) == self._owner:
                return content
        raise CommandError(
            f"the secret {self.name} exists, and is not that of this client: choose another name"
        )

    def __str__(self) -> str:
        read = f"get-secret-value --secret-id {shlex.quote(self.name)} --query SecretString --output text"
        write = f"""printf %s "$json" | jq -j --arg file $file '.[$file]' > {self.install_path}/$file"""
        return (
            f"The files are in the secret {self.name}. This installs them on the client's machine:\n(umask 077;"
            f" json=$(aws secretsmanager {read}) && for file in {' '.join(BUNDLE_FILE_NAMES.values())}; do {write}; done)"
        )


def _get_code(error: ClientError) -> str:
    return str(error.response.get("Error", {}).get("Code", ""))
