"""Print generated texts for each destination, and read them back with the program that reads them in practice."""

from __future__ import annotations

import io
import json
import os
import re
import subprocess
import unicodedata
from collections.abc import Callable, Sequence
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path

import pytest
import yaml
from hypothesis import example, given, settings
from hypothesis import strategies as st

from etcd_resize.errors import Refused
from etcd_resize.model.formats.text import escape_text, format_command
from etcd_resize.model.recovery.preview import LeaseSummary, PrefixLeaseCount
from etcd_resize.planning.access import users
from etcd_resize.planning.recovery.leases import format_printable
from etcd_resize.planning.recovery.patroni import find_pause_warnings
from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.access import bundles, etcd_users
from etcd_resize_cli.diagnosis import actions
from etcd_resize_cli.diagnosis.output import prefixes
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.messages import client_advice, confirmation
from etcd_resize_cli.samconfig import files, instructions
from etcd_resize_cli.subcommands.parsers import load_subcommand
from etcd_resize_cli.terminal.console import create_console
from etcd_resize_cli.terminal.output import print_text, print_to_stderr
from tests.support.account.clusters import add_maintenance_function
from tests.support.account.fake_account import FakeAccount
from tests.support.fakes.builders.described_stack import STACK

FRAGMENTS = [
    *" \t\n\r'\"\\$`*?~#;&|<>(){}[]!%@:,=-/",
    *("007", "0123", "1.10", "1e3", "0x1f", "1:30", "no", "null", "2026-01-01", ": ", " #", " && ", "$HOME", "<<"),
    *("\x1b[31m", "\x1b]0;title\x07", "\x7f", "\x85", "\x9b", "\xa0", "\u2028", "\u202e", "\u200f", "\u2066", "\ufeff"),
    *("[red]", "[/]", ":smile:", "café", "日本", "a", " etcd-resize repair ", " aws s3 ls "),
]  # fmt: skip
TEXTS = st.lists(
    st.sampled_from(FRAGMENTS) | st.characters(min_codepoint=1, codec="utf-8"), min_size=1, max_size=6
).map("".join)
MANY_EXAMPLES = settings(max_examples=100, derandomize=True)
ENDPOINTS = "https://etcd-1.etcd.internal:2379,https://etcd-2.etcd.internal:2379"
OPTIONS = ("--stack", "prod", "--region", "eu-west-1")
ADVICE, COMPLETED_ADVICE = "Run etcd-resize status", f"Run etcd-resize {' '.join(OPTIONS)} status"


def run_as_subcommand(action: Callable[[], object], *command_line: str, is_terminal: bool = False) -> str:
    """Call ``action`` in place of a subcommand, and return what reaches standard output and standard error."""
    command_line = command_line or ("why",)
    output = io.StringIO()
    with pytest.MonkeyPatch.context() as patch, redirect_stdout(output), redirect_stderr(output):
        patch.setattr(load_subcommand(command_line[0]), "run", lambda *_: action())
        patch.setenv("TTY_COMPATIBLE", str(int(is_terminal)))
        FakeAccount().run_command(*OPTIONS, *command_line)
    return output.getvalue()


def show_message(*lines: str) -> str:
    """Return what the user sees if a subcommand prints these lines."""
    return run_as_subcommand(lambda: create_console().print("\n".join(lines)))


def read_with_shell(line: str) -> list[str]:
    """Return the arguments that ``sh`` passes to the program in a line. The program is replaced by ``printf``."""
    arguments = line.partition(" ")[2]
    output = subprocess.check_output(["/bin/sh", "-c", f"printf '%s\\0' {arguments}"], env={"PATH": ""})
    return [*map(os.fsdecode, output.split(b"\0")[:-1])]


def assert_has_no_controls(output: str) -> None:
    controls = {
        character for character in output if unicodedata.category(character) in {"Cc", "Cf", "Zl", "Zp"}
    }
    assert controls <= {"\n", "\t"}


@MANY_EXAMPLES
@given(user=TEXTS, password=TEXTS, folder=TEXTS.map(lambda name: Path(f"/{name}")))
@example(user="007", password="0" * 48, folder=Path("/a #b: c"))
def test_patroni_and_kubeadm_read_the_printed_settings(user: str, password: str, folder: Path) -> None:
    def print_and_load(*lines: str) -> object:
        printed = run_as_subcommand(lambda: print_text("\n".join(lines)), "client", "renew", "a")
        return yaml.safe_load(printed)  # Patroni uses this loader.

    paths = [str(folder / name) for name in bundles.BUNDLE_FILE_NAMES.values()]
    expected = {
        "hosts": ["etcd.internal:2379", *ENDPOINTS.replace("https://", "").split(",")],
        "use_proxies": True,
        "protocol": "https",
        "username": user,
        **dict(zip(("cacert", "cert", "key"), paths, strict=True)),
    }
    lines = bundles.format_patroni_settings(ENDPOINTS, "etcd.internal", folder, user)
    assert print_and_load(*lines) == {"etcd3": expected}
    lines = bundles.format_patroni_settings(ENDPOINTS, "etcd.internal", folder, user, password)
    assert print_and_load(*lines) == {"etcd3": {**expected, "password": password}}
    external = {
        "endpoints": ENDPOINTS.split(","),
        **dict(zip(("caFile", "certFile", "keyFile"), paths, strict=True)),
    }
    assert print_and_load(*bundles.format_kubeadm_settings(ENDPOINTS, folder)) == {
        "etcd": {"external": external}
    }


@MANY_EXAMPLES
@given(value=TEXTS)
def test_line_for_samconfig_is_read_back(value: str) -> None:
    sections = {"global": {}, "deploy": {files.OVERRIDES_KEY: {"Name": "old"}}}
    environment = files.Environment(Path("samconfig.yaml"), "default", sections)

    _, line = instructions.describe_parameters_to_commit(environment, {"Name": value}).split("\n")

    assert yaml.safe_load(show_message(line)) == {"Name": value}


@MANY_EXAMPLES
@given(words=st.lists(TEXTS, min_size=1, max_size=3))
@example(words=["a\\", "b etcd-resize repair", "\udcff"])
def test_shell_reads_the_words_of_an_advised_command(words: Sequence[str]) -> None:
    line = actions.format_actions([actions.Subcommand(("logs", *words))])
    command, _, advice = show_message(line, ADVICE).rstrip().rpartition("\n")
    assert_has_no_controls(command)
    assert read_with_shell(command) == [*OPTIONS, "logs", *words]
    assert advice == COMPLETED_ADVICE


@MANY_EXAMPLES
@given(name=TEXTS.filter(str.isprintable))
def test_command_from_a_function_keeps_its_words(name: str) -> None:
    line = f"{format_command('etcd-resize', 'restart', name)} && etcd-resize repair"
    assert actions.parse_actions(line) == (actions.Restart((name,)), actions.REPAIR)


@MANY_EXAMPLES
@given(scope=TEXTS.filter(lambda text: text.isprintable() and "/" not in text))
def test_shell_reads_the_scope_of_patroni(scope: str) -> None:
    found = (format_printable(f"/service/{scope}/".encode()),)
    summary = LeaseSummary(patroni_prefixes=found, paused_prefixes=found, is_patroni_list_complete=True)
    printed = show_message(*client_advice.describe_remaining_client_steps(summary))
    (command,) = re.findall(r"(?m)^ +(patronictl resume .*)", printed)
    assert read_with_shell(command) == ["resume", *["--"] * scope.startswith("-"), scope]


@pytest.mark.parametrize("name", ["orders", "-x", "--yes", "@ops"])
def test_advice_to_change_a_user_names_that_user(name: str) -> None:
    with pytest.raises(Refused) as refusal:
        users.plan_add_user(
            name, users.PrefixAccess(("/a/",)), "password", [users.UserAccount(name, ())], [], []
        )
    (command,) = re.findall(r"prefixes with (.*)", str(refusal.value))
    assert build_parser().parse_args(read_with_shell(command)).user == name


@MANY_EXAMPLES
@given(key=TEXTS)
def test_key_is_shown_escaped_and_otherwise_unchanged(key: str) -> None:
    shown = escape_text(key)
    summary = LeaseSummary(
        prefixes=(PrefixLeaseCount(shown, 1, 0),), patroni_prefixes=(shown,), password_users=(shown,)
    )
    response = {"Authentication": "enabled", "Users": {key: key}, "Unowned": [key]}
    table = prefixes.format_prefix_table([(key, 1, 1, 1, 1)], ["today"])

    def list_users() -> None:
        add_maintenance_function(account := FakeAccount(), response)
        etcd_users.print_users(account.connect(), STACK)

    for output, count in (
        (run_as_subcommand(lambda: print_text("\n".join(table)), "status", "--by-prefix"), 1),
        (run_as_subcommand(list_users, "user", "list"), 3),
        (show_message(*confirmation.describe_leases(summary, "keep")), 1),
        (show_message(*client_advice.describe_client_steps(summary)), 2),
        (show_message(*map(str, find_pause_warnings([shown]))), 1),
    ):
        assert_has_no_controls(output)
        assert output.replace("'\"'\"'", "'").count(shown.strip()) >= count


@MANY_EXAMPLES
@given(text=TEXTS)
def test_json_is_read_back(text: str) -> None:
    document = {text: [text, ADVICE]}
    assert json.loads(run_as_subcommand(lambda: print_text(json.dumps(document)))) == document


@MANY_EXAMPLES
@given(text=TEXTS)
def test_error_shows_the_argument_of_the_user_and_completes_the_advice(text: str) -> None:
    def refuse() -> None:
        raise CommandError(f"there is no user {text!r}\n{ADVICE}")

    output = run_as_subcommand(refuse, "user", "remove", "--", text)
    assert output == f"there is no user {text!r}\n{COMPLETED_ADVICE}\n"


@settings(max_examples=25, derandomize=True)
@given(text=TEXTS.filter(lambda text: not re.search("[\n\t]|etcd-resize|aws", text)))
@example(text="\x1b[31m[red]\u202e")
def test_each_way_to_the_terminal_escapes_the_text(text: str) -> None:
    def write_everywhere() -> None:
        console, line = create_console(), f"<{text}>"
        print_text(line)
        console.print(line)
        with console.status("waiting") as spinner:
            spinner.update(line)
            print_to_stderr(line)
            console.print(line)
        raise CommandError(line)

    output = run_as_subcommand(write_everywhere, is_terminal=True)
    assert output.count(f"<{escape_text(text)}>") >= 5
    assert "\x1b[?25l" in output  # The spinner can still hide the cursor.
    assert_has_no_controls(re.sub(r"\x1b\[(?:\?25[lh]|2K|1A|32m|0m)|\r", "", output))
