"""The tests type every command of the pages, except those in ``NOT_TYPED``.

A test reads the blocks of a section with ``tests.support.pages`` and unpacks them. So it fails if a block is added.
"""

from __future__ import annotations

import base64
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

from playground.host.tools import ROOT
from tests.support.pages import PAGES, blocks, inline

NOT_TYPED = {
    "aws cloudformation cancel-update-stack": "the tests with deliberate faults cancel updates by the same call",
    "aws cloudformation continue-update-rollback": "the playground's KMS refuses nobody, so no rollback gets stuck",
    "aws ec2 create-default-subnet": "the playground's account has a default subnet in each zone",
    "butane --strict": "no package here has Butane; Ignition's own program judges the documents",
    "etcdctl member remove": "it needs the ID of a member; the tests remove members by the same call",
    "make bench": "it measures for a quarter of an hour",
    "make lock": "it takes what the package index has that day",
    "make proto": "it needs packages that nothing else does",
    "make test-long": "a release runs it",
    "skopeo inspect": "it asks a registry of containers, and the tests reach none",
}
"""How each command begins that no test types, and the reason."""
STARTS = (
    *("make", "sam", "etcd-resize", "aws", "etcdctl", "python -m", ".venv/bin/python", "sh", "source"),
    *("systemctl", "journalctl", "skopeo", "butane"),
)
"""How the commands in running text begin."""
TESTS = [path.read_text(encoding="utf-8") for path in (ROOT / "tests").rglob("*.py")]
MAKEFILE = (ROOT / "Makefile").read_text(encoding="utf-8")
CI = (ROOT / ".ci/run").read_text(encoding="utf-8")

(IGNITION,) = blocks("docs/dialects/ignition.md")["BaseUserData"]
(COREOS,) = blocks("docs/dialects/coreos-cloudinit.md")["The dialect coreos-cloudinit"]


def commands() -> Iterator[tuple[str, str, bool]]:
    """(page, command, whether a test reads it), from blocks and from running text."""
    for page in PAGES:
        for section, sections in blocks(page).items():
            typed = any(f'blocks("{page}")' in test and f'"{section}"' in test for test in TESTS)
            for lines in sections:
                joined = "\n".join(lines).replace("\\\n", " ")
                yield from (
                    (page, " ".join(line.partition(" # ")[0].split()), typed) for line in joined.splitlines()
                )
        for start in STARTS:
            typed = any(f'inline("{page}", "{start}' in test for test in TESTS)
            yield from ((page, command, typed) for command in inline(page, start) if " " in command)


def is_made(command: str) -> bool:
    """Whether CI or a test runs the target of a ``make`` command."""
    target = next(word for word in command.split()[1:] if "=" not in word)
    recipe = re.search(rf"^{target}:.*\n((?:\t.*\n)+)", MAKEFILE, re.MULTILINE)
    modules = re.findall(r"-m ([\w.]+)", recipe[1]) if recipe else []
    imports = [f"from {' import .*'.join(module.rsplit('.', 1))}\\b" for module in modules]
    return bool(re.search(rf"(?:make|beside) (?:.* )?{target}(?![\w-])", CI)) or any(
        re.search(name, test) for name in (*modules, *imports) for test in TESTS
    )


def test_every_command_is_typed_by_a_test() -> None:
    all_commands = list(commands())
    assert len(all_commands) > 200
    typed_commands = "\n".join(command for _, command, typed in all_commands if typed)
    assert [
        f"{page}: {command}"
        for page, command, typed in all_commands
        if not typed
        and command not in typed_commands
        and not command.startswith(tuple(NOT_TYPED))
        and not (command.startswith("make ") and is_made(command))
    ] == []
    assert [
        start for start in NOT_TYPED if not any(command.startswith(start) for _, command, _ in all_commands)
    ] == []


def test_no_block_is_hidden_by_its_indentation() -> None:
    for page in PAGES:
        fenced, before = False, ""
        for line in (ROOT / page).read_text(encoding="utf-8").splitlines():
            fenced ^= line.strip().startswith("```")
            assert fenced or before or not line.startswith("    "), f"{page}: fence it: {line}"
            before = line


def test_a_document_is_encoded_in_one_line(tmp_path: Path) -> None:
    document = b"#cloud-config\n" * 50
    for name in ("config.ign", "user-data.yaml"):
        (tmp_path / name).write_bytes(document)
    for lines in (IGNITION, COREOS):
        process = subprocess.run(
            ["sh", "-euc", "\n".join(lines)], cwd=tmp_path, capture_output=True, check=True
        )
        assert b"\n" not in process.stdout
        assert base64.b64decode(process.stdout) == document
