"""Implement ``etcd-resize user``, which manages the etcd users of the applications that share a cluster.

The maintenance function makes the changes in etcd.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from etcd_resize.model.certificates.client_registry import SHARED_CLIENT_NAME
from etcd_resize.model.formats.text import escape_text, format_command, format_name
from etcd_resize.model.maintenance import maintenance_operations as operations
from etcd_resize.planning.access.users import ROOT_ACCESS, PrefixAccess, get_reserved_user_names
from etcd_resize_cli.access import bundles
from etcd_resize_cli.access.client_certificates import Application, format_disconnect_command
from etcd_resize_cli.access.passwords import generate_password, is_password_of_user
from etcd_resize_cli.access.secrets_manager import PASSWORD_KEY, Secret, SecretInUseError
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.functions.invocations import send_request
from etcd_resize_cli.cloud.network.endpoints import get_endpoints_and_warn_about_addresses
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.confirmation.prompt import Prompt
from etcd_resize_cli.confirmation.terms import Consequence, Terms
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.terminal import formatting
from etcd_resize_cli.terminal.interruptions import report_if_interrupted
from etcd_resize_cli.terminal.output import print_text, print_to_stderr

AUTH_DISABLED_NOTICE = (
    "Authentication is not enabled yet. When each client has its user, run etcd-resize user enable-auth. Until then,"
    " each client can read and write all keys, also without a user."
)
NO_ADMINISTRATOR_WARNING = (
    "Warning: etcd has no administrator besides the users that the stack manages. If the stack's functions are deleted"
    " or locked out, you need one to save a snapshot or to repair their login, and can no longer add it. Add one now,"
    " and keep its password:\n  etcd-resize user add NAME --root"
)
RESTART_NOTICE = "This command restarts one member at a time, which interrupts a cluster of one or two:"
OLD_PATRONI_WARNING = (
    "If Patroni uses this cluster, first upgrade it to 3.3.9, 4.0.8, 4.1.1 or a later release of its series. Older"
    " releases demote their primaries when authentication is enabled"
    " (see etcd-resize help docs/guides/patroni.md#old-patroni-and-authentication)."
)


@dataclass(frozen=True)
class NewUser:
    """A user to add to etcd, and the place for its credentials."""

    name: str
    access: PrefixAccess | None
    """The user's prefixes, or None for the role root."""
    has_certificate: bool
    folder: Path | None
    secret: str

    @property
    def is_root(self) -> bool:
        """Return whether the user gets the role root."""
        return self.access is None


def add_user_and_print_settings(account: Account, stack: Stack, user: NewUser) -> None:
    """Add a user with a random password. Print its settings to stdout, and all notes to stderr."""
    if user.folder and not user.has_certificate:
        raise CommandError("--folder is for the files of a certificate: add --certificate")

    name = user.name
    password = generate_password(stack.id, name)
    if isinstance(_build_add_request(user, password), operations.AddUserWithPrefixes):
        _require_support_for_prefix_lists(account, stack)

    folder = bundles.DEFAULT_INSTALL_PATH
    if user.has_certificate:
        notes, folder = _add_user_with_certificate(account, stack, user, password)
        is_in_bundle = True
    else:
        notes, is_in_bundle = _add_user_without_certificate(account, stack, user, password)

    if user.secret:
        command = format_command(
            *("aws", "secretsmanager", "get-secret-value", "--secret-id", user.secret),
            *("--query", "SecretString", "--output", "text"),
        )
        extraction = " | jq -r .password" if is_in_bundle else ""
        hint = "The password is in the secret" if user.is_root else "Add the password to the settings below"
        notes.append(f"{hint}. This prints it: {command}{extraction}")
    print_to_stderr(*notes, sep="\n")

    printed_password = "" if user.secret else password
    if user.is_root:
        settings: Iterable[str] = bundles.format_login(name, printed_password)
    else:
        endpoints = get_endpoints_and_warn_about_addresses(stack)
        domain = stack.outputs.get("Domain", "")
        settings = bundles.format_patroni_settings(endpoints, domain, folder, name, printed_password)
    print_text(*settings, sep="\n")


def _build_add_request(user: NewUser, password: str) -> operations.AddUser | operations.AddUserWithPrefixes:
    """Build the request that adds a user. The previous release knows only ``AddUser``."""
    if user.access is None:
        return operations.AddUser(user.name, password, root="yes")
    if len(user.access.writable) == 1 and not user.access.read_only:
        return operations.AddUser(user.name, password, user.access.writable[0])
    return operations.AddUserWithPrefixes(user.name, password, user.access.writable, user.access.read_only)


def _require_support_for_prefix_lists(account: Account, stack: Stack) -> None:
    """Raise CommandError unless the stack's functions can grant several prefixes, and read-only ones."""
    if not send_request(account, stack, operations.ListUsers()).get("AcceptsPrefixLists"):
        raise CommandError(
            "the stack's functions can grant only one --prefix, and no --read-prefix: update the stack with"
            " etcd-resize deploy",
            "outdated",
            "etcd-resize deploy",
        )


def _has_user(account: Account, stack: Stack, name: str) -> bool:
    return name in send_request(account, stack, operations.ListUsers())["Users"]


def _is_password_of_removed_user(account: Account, stack: Stack, name: str, text: str) -> bool:
    """Return whether a text is a password that was generated for this user of this stack, which etcd no longer has."""
    return is_password_of_user(text, stack.id, name) and not _has_user(account, stack, name)


def _add_user_without_certificate(
    account: Account, stack: Stack, user: NewUser, password: str
) -> tuple[list[str], bool]:
    """Create an etcd user. Return the notes to print, and whether the password is stored with a certificate's files.

    With ``--secret``, first store the password in Secrets Manager, so that it cannot be lost. That step is undone if
    the user cannot be created.
    """
    if not user.secret:
        return _create_etcd_user(account, stack, user, password), False

    is_obsolete = partial(_is_password_of_removed_user, account, stack, user.name)
    secret = Secret(account.client("secretsmanager"), user.secret, is_obsolete)
    is_in_bundle = _store_password(account, stack, user, secret, password)
    try:
        return _create_etcd_user(account, stack, user, password), is_in_bundle
    except CommandError:
        secret.undo_create_or_fill()
        raise


def _store_password(account: Account, stack: Stack, user: NewUser, secret: Secret, password: str) -> bool:
    """Store a new user's password in an empty secret, or in place of the password that it had before its removal.

    Return whether the secret also has a certificate's files. If the user exists, as after a restore, do not advise
    emptying the secret, which may have its password.
    """
    try:
        secret.create_or_fill(password)
    except SecretInUseError as error:
        if _has_user(account, stack, user.name):
            removal = format_command("etcd-resize", "user", "remove", user.name)
            raise CommandError(
                f"the user {user.name} exists, and keeps its password and its permissions. The secret {secret.name} has"
                " a value, which may be that password, so leave it as it is. To replace the user, which cuts off its"
                f" applications, first run {removal}"
            ) from error

        if secret.replace_obsolete_password_in_bundle(password):
            return True
        raise
    return False


def _add_user_with_certificate(
    account: Account, stack: Stack, user: NewUser, password: str
) -> tuple[list[str], Path]:
    """Add a user and issue its certificate. Remove the user again if the certificate cannot be issued.

    Return the notes to print, and the folder from which the client reads its files.
    """
    application = Application(account, stack, user.name)
    application.dry_run_certificate_issuance("add")
    is_obsolete = partial(_is_password_of_removed_user, account, stack, user.name)
    store = application.choose_certificate_store(user.folder, user.secret, is_obsolete)

    with store.reserve(application.describe_private_key_conflict):
        # The store is checked first, so that the advised command can use it.
        _require_new_user(account, stack, user)
        notes = _create_etcd_user(account, stack, user, password)
        try:
            certificate_note = application.issue_and_store_certificate(
                "add", store, extra_files={PASSWORD_KEY: password} if user.secret else {}
            )
        except BaseException:
            send_request(account, stack, operations.RemoveUser(user.name))
            raise

    return [*notes, certificate_note], store.install_path


def _require_new_user(account: Account, stack: Stack, user: NewUser) -> None:
    """Raise CommandError if the user exists and lacks only its certificate, as after a restore into a new stack."""
    if not _has_user(account, stack, user.name):
        return

    command = ["etcd-resize", "client", "add", user.name]
    if user.folder:
        command += ["--folder", str(user.folder)]
    if user.secret:
        command += ["--secret", user.secret]

    raise CommandError(
        f"the user {user.name} exists, and keeps its password and its permissions. To issue only its certificate, run"
        f" {format_command(*command)}"
    )


def _create_etcd_user(account: Account, stack: Stack, user: NewUser, password: str) -> list[str]:
    """Create the user in etcd, and return notes about its permissions."""
    note = (
        f"The user {format_name(user.name)} may have been added, but its settings have not been printed. If"
        " etcd-resize user list shows it as a new user, remove it, and add it again."
    )
    with report_if_interrupted(note):
        response = send_request(account, stack, _build_add_request(user, password))

    notes = [f"{user.name} can {_describe_access(user.access)}."]
    if response["Others"]:
        notes.append(f"These users can read or write there, too: {escape_text(response['Others'])}.")
    if user.is_root:
        notes.append(f"For etcdctl, set ETCDCTL_USER={user.name}:PASSWORD, or add --user {user.name}.")
    if response["Authentication"] == "disabled":
        notes.append(AUTH_DISABLED_NOTICE)
    return notes


def _describe_access(access: PrefixAccess | None) -> str:
    """Return the words that follow "can" in a description of a user's permissions."""
    if access is None:
        return "read and write everything"

    permissions = {"read and write": access.writable, "only read": access.read_only}
    phrases = [f"{verb} {', '.join(prefixes)}" for verb, prefixes in permissions.items() if prefixes]
    return ", and ".join(phrases)


def remove_user(account: Account, stack: Stack, name: str) -> None:
    """Remove a user from etcd, and print the commands that lock its application out. Its keys stay."""
    send_request(account, stack, operations.RemoveUser(name))
    print_text(f"The user {name} is removed.")

    listing = None
    with denials.skip_on_error("check whether authentication is enabled", CommandError):
        listing = send_request(account, stack, operations.ListUsers())

    authentication = listing["Authentication"] if listing else "unknown"
    print_text(_describe_remaining_access(authentication))
    print_text(*_build_lockout_advice(account, stack, name, authentication), sep="\n")

    if listing and authentication == "enabled":
        _warn_if_no_administrator(account, stack, listing)


def _describe_remaining_access(authentication: str) -> str:
    """Say what the application of a removed user can still do."""
    if authentication == "enabled":
        return "etcd refuses its new requests, but its open watches still receive changes."

    condition = (
        "Authentication is disabled, so" if authentication == "disabled" else "If authentication is disabled,"
    )
    return f"{condition} its application can still read and write all keys."


def _build_lockout_advice(account: Account, stack: Stack, name: str, authentication: str) -> list[str]:
    """Return the lines that tell how to lock out the application of a removed user, with the commands in order."""
    if _has_unrevoked_certificate(account, stack, name):
        return [
            f"To lock it out, revoke its certificate. {RESTART_NOTICE}",
            f"  {format_disconnect_command(name)}",
        ]

    restart_advice = _build_restart_advice(stack)
    if authentication == "enabled":
        return restart_advice

    return [
        "To lock it out, give each other client a user (see etcd-resize help etcd-auth), and run:",
        "  etcd-resize user enable-auth",
        *restart_advice,
    ]


def _has_unrevoked_certificate(account: Account, stack: Stack, name: str) -> bool:
    """Return whether the application is known to have a certificate of its own that can be revoked."""
    if not stack.parameters.has_tls or name == SHARED_CLIENT_NAME:
        return False

    with denials.skip_on_error(f"look for a certificate of {name}", CommandError):
        certificates = Application(account, stack, name).list_certificates()
        return any(certificate.name == name and not certificate.revoked for certificate in certificates)
    return False


def _build_restart_advice(stack: Stack) -> list[str]:
    """Return the lines that tell how to end the open watches, whose permissions etcd checks only when they begin."""
    members = stack.parameters.member_names or ["MEMBER"]
    lines = [
        f"To end the open watches, restart the members. {RESTART_NOTICE}",
        f"  {format_command('etcd-resize', 'restart', *members)}",
    ]

    if stack.parameters.existing_endpoints:
        lines.append("Also restart the members that this stack has not launched.")
    return lines


def print_users(account: Account, stack: Stack) -> None:
    """Print the users with their permissions to stdout, and all notes to stderr."""
    response = send_request(account, stack, operations.ListUsers())
    print_text(*formatting.format_table(list(response["Users"].items())), sep="\n")
    notes = [
        _format_unowned_prefixes_warning(response),
        AUTH_DISABLED_NOTICE if response["Authentication"] == "disabled" else "",
    ]
    print_to_stderr(*filter(None, notes), sep="\n")
    if response["Authentication"] == "enabled":
        _warn_if_no_administrator(account, stack, response)


def _warn_if_no_administrator(account: Account, stack: Stack, listing: operations.UserListing) -> None:
    """Print a warning unless etcd has a user with the root role whose password an operator can have.

    The stack discards the passwords of ``root`` and of the users for Kubernetes. The functions' user does not count
    either, because an administrator is needed when that login fails.
    """
    administrators = {name for name, access in listing["Users"].items() if access == ROOT_ACCESS}
    administrators -= get_reserved_user_names(stack.cluster_name, stack.parameters.etcd_user)
    if administrators and stack.parameters.has_tls:
        with denials.skip_on_error("tell the administrators from the users for Kubernetes", CommandError):
            certificates = Application(account, stack, "").list_certificates()
            administrators -= {certificate.name for certificate in certificates if certificate.kubernetes}
    if not administrators:
        print_to_stderr(NO_ADMINISTRATOR_WARNING)


def _format_unowned_prefixes_warning(response: operations.UserListing) -> str:
    """Return a warning about prefixes that no user can write, or an empty string if there are none.

    Such a prefix may belong to an application for which a user has not been added yet.
    """
    prefixes = ", ".join(map(format_name, response["Unowned"]))
    return f"No user can write the keys under {prefixes}." if prefixes else ""


def confirm_and_enable_or_disable_auth(
    account: Account, stack: Stack, action: str, *, confirmed: bool
) -> None:
    """Enable or disable etcd's authentication, after printing the consequences and asking for confirmation."""
    prompt = Prompt(account, stack, needs_confirmation=not confirmed)
    if action == "enable-auth":
        response = send_request(account, stack, operations.ListUsers())
        warnings = [
            *response.get("LockedOut", ()),
            *filter(None, [_format_unowned_prefixes_warning(response)]),
            OLD_PATRONI_WARNING,
        ]
        print_text(*warnings, "After this, etcd refuses new requests of clients without a user.", sep="\n")
        _warn_if_no_administrator(account, stack, response)
        prompt.confirm(
            response, lambda: send_request(account, stack, operations.ListUsers()), _get_lockout_terms
        )
    else:
        print_text("After this, each client can read and write all keys, also without a user.")
        prompt.confirm_fixed_terms()

    request = (
        operations.EnableAuthentication() if action == "enable-auth" else operations.DisableAuthentication()
    )
    authentication = send_request(account, stack, request)["Authentication"]
    print_text(f"Authentication is {authentication}.")

    if authentication == "enabled":
        print_to_stderr(
            "Open watches still receive changes, also those of clients without a user.",
            *_build_restart_advice(stack),
            sep="\n",
        )


def _get_lockout_terms(listing: operations.UserListing) -> Terms:
    """Return who loses access once authentication is enabled, and which administrators can still undo that."""
    consequences = [
        Consequence("leave no user that can write the keys under", prefix, format_name(prefix))
        for prefix in listing["Unowned"]
    ]
    consequences += [Consequence("lock out a client:", text) for text in listing.get("LockedOut", ())]

    administrators = [name for name, access in listing["Users"].items() if access == ROOT_ACCESS]
    return Terms(consequences, [f"{format_name(name)} has the role root" for name in administrators])
