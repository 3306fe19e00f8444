"""Check that some test runs every command in the documentation, except those in ``UNTESTED_COMMANDS``.

A test reads the code blocks of a section and unpacks them into a fixed number of variables, so it fails if a block
is added.
"""

from __future__ import annotations

import base64
import re
import subprocess
from collections.abc import Iterable, Iterator

from playground.host.tools import ROOT
from tests.support.checkout.doc_pages import DOC_PAGES, read_command_blocks, read_commands_inline
from tests.support.checkout.makefile import MAKEFILE

UNTESTED_COMMANDS = {
    "aws cloudformation continue-update-rollback": "the playground's KMS denies no request, so no rollback gets stuck",
    "aws ec2 create-default-subnet": "the playground's account has a default subnet in each zone",
    "aws login": "the page only warns that its credentials expire",
    "butane --strict": "no package here has Butane; Ignition's own program validates the documents",
    "etcdctl endpoint health": "the printed steps after a failed deletion run it",
    "etcdctl lock": "the page only describes its behaviour",
    "etcdctl watch --progress-notify": "the page only names the option",
    "make audit": "it needs internet access",
    "make bench": "it measures for a quarter of an hour",
    "make client-libraries": "make test-long runs it",
    "make coverage": "it runs make test-unit with a plugin",
    "make format": "it changes the checkout, and make check runs the same tools",
    "make help-all": "test_makefile.py runs it",
    "make lint": "make check runs it",
    "make lock": "its result depends on the package index",
    "make proto": "it needs packages that nothing else does",
    "make test-long": "a release runs it",
    "make test-properties": "it runs a part of make test-long",
    "make test-unit": "it runs parts of make test and make test-ci",
    "sam deploy --express": "the playground has no express mode",
    "sam deploy --guided": "the pages only warn against it",
    "sam sync": "the pages only warn against it",
}
"""The prefix of each command that no test runs, with the reason."""
INLINE_COMMAND_PREFIXES = (
    *("make", "sam", "etcd-resize", "aws", "etcdctl", "python -m", ".venv/bin/python", "sh", "source"),
    *("systemctl", "journalctl", "butane"),
)
"""The prefixes by which commands are recognized in running text."""
TEST_SOURCES = [path.read_text(encoding="utf-8") for path in (ROOT / "tests").rglob("*.py")]
CI_SCRIPT = (ROOT / ".ci/run").read_text(encoding="utf-8")


def is_section_read(page: str, section: str, sources: Iterable[str]) -> bool:
    """Return whether one of the sources reads the code blocks of this section. The call may span several lines."""
    call = re.compile(rf'{read_command_blocks.__name__}\(\s*"{re.escape(page)}",?\s*\)')
    return any(f'"{section}"' in source and call.search(source) for source in sources)


def is_inline_command_read(page: str, prefix: str, sources: Iterable[str]) -> bool:
    """Return whether one of the sources reads the page's inline commands with this prefix."""
    call = re.compile(rf'{read_commands_inline.__name__}\(\s*"{re.escape(page)}",\s*"{re.escape(prefix)}')
    return any(call.search(source) for source in sources)


def iter_documented_commands() -> Iterator[tuple[str, str, bool]]:
    """Yield the page, the command, and whether a test reads it, for each command in a code block or in running text."""
    for page in DOC_PAGES:
        sources = [source for source in TEST_SOURCES if f'"{page}"' in source]
        for section, sections in read_command_blocks(page).items():
            is_tested = is_section_read(page, section, sources)
            for lines in sections:
                joined = "\n".join(lines).replace("\\\n", " ")
                yield from (
                    (page, " ".join(line.partition(" # ")[0].split()), is_tested)
                    for line in joined.splitlines()
                )
        for prefix in INLINE_COMMAND_PREFIXES:
            is_tested = is_inline_command_read(page, prefix, sources)
            yield from (
                (page, command, is_tested) for command in read_commands_inline(page, prefix) if " " in command
            )


def is_make_target_tested(command: str) -> bool:
    """Return whether CI or a test runs the target of a ``make`` command."""
    target = next(word for word in command.split()[1:] if "=" not in word)
    # A target without a recipe only runs other targets.
    if group := re.search(rf"^{target}: ([a-z -]+) ##.*\n(?!\t)", MAKEFILE, re.MULTILINE):
        return all(is_make_target_tested(f"make {name}") for name in group[1].split())
    recipe = re.search(rf"^{target}:.*\n((?:\t.*\n)+)", MAKEFILE, re.MULTILINE)
    modules = re.findall(r"-m ([\w.]+)", recipe[1]) if recipe else []
    imports = [f"from {' import .*'.join(module.rsplit('.', 1))}\\b" for module in modules]
    return bool(re.search(rf"(?:make|make_in_background) (?:.* )?{target}(?![\w-])", CI_SCRIPT)) or any(
        re.search(name, test) for name in (*modules, *imports) for test in TEST_SOURCES
    )


def test_every_documented_command_is_run_by_a_test() -> None:
    all_commands = list(iter_documented_commands())
    assert len(all_commands) > 200
    tested_commands = "\n".join(command for _, command, is_tested in all_commands if is_tested)
    assert [
        f"{page}: {command}"
        for page, command, is_tested in all_commands
        if not is_tested
        and command not in tested_commands
        and not command.startswith(tuple(UNTESTED_COMMANDS))
        and not (command.startswith("make ") and is_make_target_tested(command))
    ] == []
    assert [
        prefix
        for prefix in UNTESTED_COMMANDS
        if not any(command.startswith(prefix) for _, command, _ in all_commands)
    ] == []


def test_search_finds_wrapped_calls_and_only_the_requested_commands() -> None:
    sources = [
        'read_command_blocks(\n    "a.md"\n)[\n    "Install"\n]',
        'read_commands_inline(\n    "a.md",\n    "sam deploy",\n)',
    ]
    assert is_section_read("a.md", "Install", sources)
    assert not is_section_read("a.md", "Delete", sources)
    assert not is_section_read("b.md", "Install", sources)
    assert is_inline_command_read("a.md", "sam", sources)
    assert not is_inline_command_read("a.md", "aws", sources)
    assert not is_inline_command_read("b.md", "sam", sources)


def test_all_code_blocks_are_fenced() -> None:
    for page in DOC_PAGES:
        fenced, previous_line = False, ""
        for line in (ROOT / page).read_text(encoding="utf-8").splitlines():
            fenced ^= line.strip().startswith("```")
            assert fenced or previous_line or not line.startswith("    "), f"{page}: fence it: {line}"
            previous_line = line


def test_documented_command_encodes_user_data_as_one_base64_line() -> None:
    (command,) = read_commands_inline("docs/guides/user-data.md", "base64")
    document = b"#cloud-config\n" * 50
    process = subprocess.run(["sh", "-euc", command], input=document, capture_output=True, check=True)
    assert process.stdout == base64.b64encode(document)
