"""Store a client's files or password in Secrets Manager, without overwriting those of another client."""

from __future__ import annotations

import json
import re
import uuid
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.aws import get_error_code
from etcd_resize.model.formats.text import format_command
from etcd_resize_cli.access.bundles import BUNDLE_FILE_NAMES, DEFAULT_INSTALL_PATH, KeyCheck
from etcd_resize_cli.access.keys import KEY_FILE
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.errors import CommandError

OWNER_KEY = "client"
"""The key in a secret's JSON that names the client which owns the secret."""
CLAIM_KEY = "claim"
"""The key of a random token, which distinguishes two commands for the same owner until the files are stored."""
PASSWORD_KEY = "password"  # noqa: S105 - This is only the name of a key.
"""The key of the password that ``user add --certificate`` stores with the files."""
EMPTY_VALUE = "{}"
"""The value that releases a claim. A secret that has had a value can never be without one again."""
NOT_FOUND_CODE = "ResourceNotFoundException"
ALREADY_EXISTS_CODE = "ResourceExistsException"
_OWNER_PATTERN = re.compile(r"(?P<stack>[A-Za-z0-9-]+)/(?P<client>[!-~]+)")


class SecretInUseError(CommandError):
    """The secret has a value that the command must not overwrite."""


@dataclass(frozen=True)
class SecretVersion:
    """One version of a secret. The ID is empty if the secret has no value, or does not exist."""

    id: str = ""
    text: str = EMPTY_VALUE

    @property
    def next_id(self) -> str:
        """Return the version ID for the next value of the secret, derived deterministically from this ID.

        Secrets Manager refuses a second value for the same ID. If two commands have read the same version, only one
        of them can therefore replace it. This implements a compare-and-swap.
        """
        return str(uuid.uuid5(uuid.NAMESPACE_URL, f"etcd-resize:{self.id}"))


class Secret:
    """A secret that one command writes to. It may exist without a value, because its user has chosen a KMS key."""

    def __init__(self, manager: Any, name: str, is_obsolete: Callable[[str], bool] = lambda _: False) -> None:
        """Wrap a secret. ``is_obsolete`` tells whether a text is a password that may be replaced."""
        self._manager = manager
        self.name = name
        self._is_obsolete = is_obsolete
        self._replaced_text = EMPTY_VALUE
        self._claim: SecretVersion | None = None
        self._was_created = False

    def read(self) -> SecretVersion:
        """Return the current version of the secret, or an empty version if the secret is missing or has no value.

        AWS gives the same error in both cases. Raise CommandError if the secret is scheduled for deletion.
        """
        try:
            response = self._manager.get_secret_value(SecretId=self.name)
        except ClientError as error:
            if get_error_code(error) == NOT_FOUND_CODE:
                return SecretVersion()
            self._raise_if_scheduled_for_deletion(error)
            raise
        return SecretVersion(response["VersionId"], response.get("SecretString", ""))

    def is_available(self, version: SecretVersion) -> bool:
        """Return whether a version is empty, or has nothing but an obsolete password."""
        return version.text == EMPTY_VALUE or self._is_obsolete(version.text)

    def replace_obsolete_password_in_bundle(self, password: str) -> bool:
        """Replace an obsolete password that is stored with a certificate's files, and return whether there was one."""
        current = self.read()
        content = _parse_content(current)
        if not self._is_obsolete(str(content.get(PASSWORD_KEY, ""))):
            return False

        self._claim = self.compare_and_swap(current, json.dumps({**content, PASSWORD_KEY: password}))
        self._replaced_text = current.text
        return True

    def create_or_fill(self, text: str) -> SecretVersion:
        """Create the secret with the value ``text``, or write that value to an available secret.

        Return the new version. Raise CommandError if the secret has a value that must be kept.
        """
        first = SecretVersion(SecretVersion().next_id, text)
        try:
            self._manager.create_secret(Name=self.name, SecretString=text, ClientRequestToken=first.id)
        except ClientError as error:
            # The secret may exist, whatever the error is. Its user may lack the permission to create one, or
            # may have given an ARN.
            self._raise_if_scheduled_for_deletion(error)
            denials.dismiss(error)
            self._claim = self._write_first_value(text, error)
        else:
            self._claim = first
            self._was_created = True
        return self._claim

    def undo_create_or_fill(self) -> None:
        """Undo this command's write: delete a secret that it created, or put back the earlier value.

        Do nothing if the value has changed since. Errors are ignored.
        """
        if self._claim is None:
            return
        # The caller reports the error that led here.
        with suppress(BotoCoreError, ClientError, CommandError):
            if not self._was_created:
                self.compare_and_swap(self._claim, self._replaced_text)
            elif self.read() in {self._claim, SecretVersion()}:  # A read may not show the new secret yet.
                self._manager.delete_secret(SecretId=self.name, ForceDeleteWithoutRecovery=True)

    def compare_and_swap(self, current: SecretVersion, text: str) -> SecretVersion:
        """Write ``text`` to the secret unless its version ``current`` has been replaced, and return the new version.

        Raise CommandError if another command has replaced that version first.
        """
        new = SecretVersion(current.next_id, text)
        try:
            self._manager.put_secret_value(SecretId=self.name, SecretString=text, ClientRequestToken=new.id)
        except ClientError as error:
            if get_error_code(error) == ALREADY_EXISTS_CODE:
                raise CommandError(
                    f"another command has written to the secret {self.name}: choose another name"
                ) from error
            raise
        return new

    def overwrite(self, text: str) -> None:
        """Write a new value, regardless of which version is current."""
        self._manager.put_secret_value(SecretId=self.name, SecretString=text)

    def build_refusal(self, current: SecretVersion, reason: str, new_owner: str = "") -> SecretInUseError:
        """Build the refusal to overwrite a version, with the command that empties the secret and its consequences.

        ``new_owner`` is the client that needs the secret. If the secret has the password of a client of that name, the
        command keeps the password. A restored cluster still expects it, and etcd stores only its hash.
        """
        content = _parse_content(current)
        owner = _OWNER_PATTERN.fullmatch(str(content.get(OWNER_KEY, "")))
        readers = "every application that reads it"
        if owner:
            readers += f" as the client {owner['client']} of a stack named {owner['stack']}"

        put_value = format_command("aws", "secretsmanager", "put-secret-value", "--secret-id", self.name)
        if PASSWORD_KEY in content and owner and owner["client"] == new_owner.partition("/")[2]:
            loss = "This command discards everything in it except the password"
            kept = f"{{{OWNER_KEY}: {json.dumps(new_owner)}, {PASSWORD_KEY}}}"
            keep_password = format_command("jq", "-c", kept)
            command = f"{self.format_read_command()} | {keep_password} | {put_value} --secret-string file:///dev/stdin"
        else:
            loss = "This command discards its value, including any password"
            command = f"{put_value} --secret-string {format_command(EMPTY_VALUE)}"

        return SecretInUseError(
            f"the secret {self.name} {reason}: choose another name with --secret, or empty the secret and try again."
            f" Emptying it cuts off {readers}, when that application next reads it. {loss}:\n  {command}"
        )

    def format_read_command(self) -> str:
        """Format the command that prints the secret's value."""
        return format_command(
            *("aws", "secretsmanager", "get-secret-value", "--secret-id", self.name),
            *("--query", "SecretString", "--output", "text"),
        )

    def _write_first_value(self, text: str, creation_error: ClientError) -> SecretVersion:
        """Write ``text`` to an existing secret, and return the new version.

        Raise CommandError if the secret is not available, and ``creation_error`` if the secret does not exist.
        """
        current = self.read()
        if not self.is_available(current):
            raise self.build_refusal(current, "exists, and has a value")

        self._replaced_text = current.text
        try:
            return self.compare_and_swap(current, text)
        except ClientError as error:
            if get_error_code(error) == NOT_FOUND_CODE:
                raise creation_error from error
            raise

    def _raise_if_scheduled_for_deletion(self, error: ClientError) -> None:
        """Raise CommandError if the error says that the secret is scheduled for deletion.

        The error code also has other causes, so the message decides.
        """
        if get_error_code(error) == "InvalidRequestException" and "for deletion" in str(error):
            raise CommandError(
                f"the secret {self.name} is scheduled for deletion: choose another name with --secret, or run aws"
                f" secretsmanager restore-secret --secret-id {format_command(self.name)}"
            ) from error


class SecretBundle:
    """A secret that stores a client's certificate files, as a JSON object with one key for each file."""

    install_path = DEFAULT_INSTALL_PATH
    """Where the application reads the files."""

    def __init__(self, secret: Secret, owner: str) -> None:
        """Wrap a secret that belongs to ``owner``, a string of the form ``<stack>/<client>``."""
        self._secret = secret
        self._owner = owner
        self.name = secret.name
        self._reserved = SecretVersion()

    @contextmanager
    def reserve(self, find_key_conflict: KeyCheck) -> Iterator[None]:
        """Reserve the secret for this client's files during the ``with`` block.

        A missing or available secret gets a placeholder value that names this client. The placeholder is removed if the
        block raises an exception. Raise CommandError if the secret belongs to another client.
        """
        self._reserved = self._secret.read()
        if self._secret.is_available(self._reserved):
            self._reserved = self._secret.create_or_fill(
                json.dumps({OWNER_KEY: self._owner, CLAIM_KEY: str(uuid.uuid4())})
            )
        elif KEY_FILE in (content := self._deserialize_and_verify_owner(self._reserved)) and (
            conflict := find_key_conflict(content)
        ):
            raise self._secret.build_refusal(self._reserved, f"has {conflict}", self._owner)

        try:
            yield
        except BaseException:
            self._secret.undo_create_or_fill()
            raise

    def store_files(self, files: Mapping[str, str]) -> None:
        """Write the files into the reserved secret. Its other keys stay, such as the password."""
        content = self._deserialize_and_verify_owner(self._reserved)
        if KEY_FILE in content:
            # No other client can take a secret that has a key. A swap would fail after a return to AWSPREVIOUS.
            self._secret.overwrite(
                json.dumps({**self._deserialize_and_verify_owner(self._secret.read()), **files})
            )
        else:
            content.pop(CLAIM_KEY, None)
            self._secret.compare_and_swap(self._reserved, json.dumps({**content, **files}))

    def _deserialize_and_verify_owner(self, version: SecretVersion) -> dict[str, str]:
        """Deserialize the JSON in a version of the secret. Raise CommandError unless it names this client as owner."""
        content = _parse_content(version)
        if content.get(OWNER_KEY) != self._owner:
            raise self._secret.build_refusal(
                version, "exists, and does not belong to this client", self._owner
            )
        return content

    def __str__(self) -> str:
        write = f"""printf %s "$json" | jq -j --arg file $file '.[$file]' > {self.install_path}/$file"""
        return (
            f"The files are in the secret {self.name}. This installs them on the client's machine:\n(umask 077;"
            f" json=$({self._secret.format_read_command()})"
            f" && for file in {' '.join(BUNDLE_FILE_NAMES.values())}; do {write}; done)"
        )


def _parse_content(version: SecretVersion) -> dict[str, str]:
    """Return the JSON object in a version of a secret, or an empty dictionary if it has another kind of value."""
    with suppress(ValueError):
        if isinstance(content := json.loads(version.text), dict):
            return content
    return {}
