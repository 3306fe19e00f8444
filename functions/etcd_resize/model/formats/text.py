"""Keep text from users and from etcd intact on its way to a terminal or a shell."""

from __future__ import annotations

import re
import shlex
import unicodedata
from collections.abc import Iterable
from itertools import groupby

QUOTE_CHARACTERS = "\"'\u201c\u201d\u201e\u2018\u2019"
"""The quotation marks that users may accidentally copy along with a value."""
QUOTED_TEXT_PATTERN = r""""(?:\\.|[^"\\\n])*"|(?<!\w)'[^']*'(?!\w)"""
"""Text in double quotes, as in JSON, or in the single quotes of a shell. An apostrophe in a word is no quote."""
_STACK_COMMAND_PATTERN = (
    r"(?<![\w/.-])etcd-resize (?:(?:client|user)(?: (?:add|list|remove|renew|revoke))?|adopt|connect|defragment|delete"
    r"|deploy|etcdctl|history|logs|purge|repair|replace|resize|restart|restore|role|samconfig|snapshot|status"
    r"|terraform|upgrade|vpc|why)(?![\w-])"
)
"""Matches the beginning of each command that acts on one stack, up to the end of its subcommand."""
_REGEX_TOKEN_PATTERN = re.compile(r"\{[0-9,]+\}|\(\?:|[()|*+?]|(\[(?:\\.|[^]\\])+]|\\.|.)")
"""Matches one token of a regular expression, and captures it if it stands for a character of the text."""


def decode_text(content: bytes) -> str:
    """Decode a user's file, which must be UTF-8 with or without a byte order mark.

    Raise UnicodeError for any other encoding. The message has no subject, so that the caller can name the file first.
    """
    problem = "is not UTF-8 at line {}: save it as UTF-8, and not as UTF-16 or Latin-1"
    if b"\0" in content[:4]:  # Without a byte order mark, UTF-16 can pass for UTF-8.
        raise UnicodeError(problem.format(1))

    try:
        return content.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise UnicodeError(problem.format(line)) from error


def escape_text(text: str | bytes, *, keep: str = "") -> str:
    r"""Replace each unprintable character with a visible escape, such as ``\x1b``, unless it is in ``keep``.

    That covers the control characters that a terminal interprets, the bidirectional controls that reorder text,
    invisible characters, and bytes that are not UTF-8. Escaping the result again does not change it.
    """
    if isinstance(text, bytes):
        text = text.decode(errors="backslashreplace")
    if text.isprintable():
        return text
    return "".join(
        character if character.isprintable() or character in keep else repr(character)[1:-1]
        for character in text
    )


def format_name(name: str | bytes) -> str:
    """Escape a key or a name from etcd for a sentence, and quote it if it could pass for a part of that sentence."""
    escaped = escape_text(name)
    return shlex.quote(escaped) if re.search("[ '\"]", escaped) else escaped


def format_command(*words: str) -> str:
    """Quote and join the words of a command, or of a part of one, so that a POSIX shell reads exactly these words.

    An unprintable character can neither be shown nor copied, so the command has the shell generate it. A line feed
    stays as it is, because command substitution would drop it.
    """
    runs = groupby(shlex.join(words), lambda character: character.isprintable() or character == "\n")
    return "".join("".join(run) if is_visible else _format_printf("".join(run)) for is_visible, run in runs)


def format_one_line_command(*words: str) -> str:
    """Format a command with text from etcd, so that no part of a word can pass for a line of its own.

    Command substitution keeps a line feed if the next character is generated with it.
    """
    return re.sub(r"\n+[^\n']", lambda match: _format_printf(match[0]), format_command(*words))


def _format_printf(text: str) -> str:
    """Return the shell syntax that inserts ``text`` into a string in single quotes."""
    octal_escapes = "".join(f"\\{byte:03o}" for byte in text.encode(errors="surrogateescape"))
    return f"""'"$(printf '{octal_escapes}')"'"""


def add_stack_option(message: str, stack: str) -> str:
    """Insert ``--stack`` into each ``etcd-resize`` command of a message, unless it is quoted or names a stack.

    The option follows the subcommand, which must stay the second word, so that the command can add the user's region
    and profile.
    """

    def complete_command(match: re.Match[str]) -> str:
        arguments = re.split(r"[.,;:] |etcd-resize ", message[match.end() :], maxsplit=1)[0]
        return (
            f"{match[0]} --stack {stack}" if match["command"] and " --stack " not in arguments else match[0]
        )

    return re.sub(f"{QUOTED_TEXT_PATTERN}|(?P<command>{_STACK_COMMAND_PATTERN})", complete_command, message)


def protect_operand(operand: str) -> tuple[str, ...]:
    """Return the words that end a command with this operand, without the program mistaking it for an option."""
    return ("--", operand) if operand.startswith("-") else (operand,)


def describe_character(character: str) -> str:
    """Name a character for an error message, so that the user can recognize it even if it is invisible."""
    if character == " ":
        return "a space"
    if character.isascii():
        return f"the character {character!r}"
    name = f"U+{ord(character):04X} {unicodedata.name(character, '')}".rstrip()
    return f"the non-ASCII character {character!r} ({name})"


def describe_refused_character(text: str, pattern: str) -> str:
    """Name the first character of ``text`` that the regular expression allows nowhere, or return an empty string.

    Lowercase letters and digits are never named, because the text then has the wrong form as a whole.
    """
    allowed = "|".join(["[a-z0-9]", *filter(None, _REGEX_TOKEN_PATTERN.findall(pattern))])
    refused = re.sub(allowed, "", text, flags=re.ASCII)
    return describe_character(refused[0]) if refused else ""


def format_hash_comparison_command(endpoints: Iterable[str]) -> str:
    """Format the command that prints the hash of the data of each member. Empty endpoints are omitted.

    With ``--cluster``, etcdctl would also visit the cluster's name, and so count one member's hash several times. It
    refuses ``--endpoints`` in a shell that has the variable.
    """
    return f"ETCDCTL_ENDPOINTS={format_command(','.join(filter(None, endpoints)))} etcdctl endpoint hashkv"
