"""Check that every documented command has a valid target, operation, parameters and options.

`test_commands_coverage.py` lists the commands that no test runs.
"""

from __future__ import annotations

import re
import shlex
from argparse import ArgumentParser
from collections.abc import Iterator
from itertools import pairwise

import botocore.session
from botocore import xform_name

from etcd_resize_cli import release_files
from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.etcdctl.arguments import EtcdctlArguments
from etcd_resize_cli.subcommands.parsers import split_program_arguments
from playground.__main__ import _build_parser
from playground.host.tools import ROOT
from tests.support.checkout import doc_pages
from tests.support.checkout.makefile import MAKEFILE
from tests.support.samples import SAMPLE_PATTERN

PAGES = [ROOT / page for page in doc_pages.DOC_PAGES]
CODE_BLOCK_PATTERN = re.compile(r"^ *```\w*\n(.*?)^ *```", re.DOTALL | re.MULTILINE)
INLINE_COMMAND_PATTERN = re.compile(r"`((?:make|sam|aws|etcd-resize) [^`]*)`")
SAM_SUBCOMMANDS = {"build", "deploy", "delete", "logs", "sync", "remote invoke"}
HIGH_LEVEL_AWS_COMMANDS = {
    ("login",),
    ("cloudformation", "deploy"),
    ("s3", "cp"),
    ("s3", "ls"),
    ("ec2", "wait"),
    ("ec2", "authorize-security-group-ingress"),
}
"""Commands of the AWS CLI that are not operations of a service, or have options of their own."""


def iter_command_lines() -> Iterator[tuple[str, str]]:
    """Yield the page and the text of each line in a code block, and of each command in running text."""
    for page in PAGES:
        # A sample's sentences can begin with a command. Only its comment and its fences remain.
        text = SAMPLE_PATTERN.sub(r"\g<opening>", page.read_text(encoding="utf-8"))
        relative_path = str(page.relative_to(ROOT))
        for block in CODE_BLOCK_PATTERN.findall(text):
            for line in block.replace("\\\n", " ").splitlines():
                yield relative_path, line.split(" # ")[0].strip()
        for command in INLINE_COMMAND_PATTERN.findall(CODE_BLOCK_PATTERN.sub("", text)):
            yield relative_path, " ".join(command.split())


def find_commands(*words: str) -> list[tuple[str, str]]:
    """Return the page and the text of each command that starts with these words.

    Commands in a substitution or after a pipe are included.
    """
    pattern = re.compile(rf"(?:^|[(|;{{&]\s*)({re.escape(' '.join(words))}(?:\s.*)?)$")
    return [(page, match[1]) for page, line in iter_command_lines() if (match := pattern.search(line))]


MAKE_TARGETS = set(re.findall(r"^([a-z-]+):", MAKEFILE, re.MULTILINE))
MAKE_VARIABLES = {
    "ACCOUNT",
    "OPTIONS",
    "PORT",
    "SHARD",
    "PYTHON",
    "ETCD_VERSION",
    "MACHINES",
    "DEMO",
    "FILE",
    "DIALECT",
    "EtcdVersion",
}


def test_make_commands_use_existing_targets_and_variables() -> None:
    documented = find_commands("make")
    assert len(documented) > 20
    for page, command in documented:
        for word in shlex.split(command)[1:]:
            name, is_variable, _ = word.partition("=")
            defined = MAKE_VARIABLES if is_variable else MAKE_TARGETS
            assert name in defined, f"{page}: {command}"


def test_sam_deploy_commands_use_declared_parameters() -> None:
    deploys = [
        (page, command)
        for page, command in find_commands("sam", "deploy")
        if "--parameter-overrides" in command
    ]
    assert len(deploys) > 8
    for page, command in deploys:
        named = re.findall(r"\b([A-Z][A-Za-z0-9]+)=", command.partition("--parameter-overrides")[2])
        assert named, f"{page}: {command}"
        assert set(named) <= _read_declared_parameters(page), f"{page}: {command}"


def _read_declared_parameters(page: str) -> set[str]:
    """Return the parameters of template.yaml, or for a page in `examples`, those of all templates in that folder."""
    folder = (ROOT / page).parent
    templates = sorted(folder.glob("*.yaml")) if folder.name == "examples" else [ROOT / "template.yaml"]
    texts = [template.read_text(encoding="utf-8").partition("\nParameters:\n")[2] for template in templates]
    parts = [re.split(r"^\S", text, maxsplit=1, flags=re.MULTILINE)[0] for text in texts]
    names = set(re.findall(r"^  ([A-Za-z0-9]+):$", "".join(parts), re.MULTILINE))
    assert "ClusterSize" in names
    return names


def test_sam_commands_use_existing_subcommands() -> None:
    for page, command in find_commands("sam"):
        words = [word for word in command.split()[1:3] if not word.startswith("-")]
        assert {" ".join(words), words[0] if words else ""} & SAM_SUBCOMMANDS, f"{page}: {command}"


def test_aws_commands_use_existing_operations_and_options() -> None:
    session = botocore.session.get_session()
    documented = find_commands("aws")
    assert len(documented) > 5
    for page, command in documented:
        words = tuple(command.split()[1:3])
        if words in HIGH_LEVEL_AWS_COMMANDS:
            continue
        service, operation = words
        model = session.get_service_model(service.replace("s3api", "s3"))
        operations = {xform_name(name, "-"): model.operation_model(name) for name in model.operation_names}
        if operation == "wait":  # A waiter takes the options of the operation that it polls.
            waiters = session.get_waiter_model(model.service_name)
            polled = {
                xform_name(name, "-"): waiters.get_waiter(name).operation for name in waiters.waiter_names
            }
            operation = xform_name(polled[command.split()[3]], "-")

        assert operation in operations, f"{page}: {command}"
        shape = operations[operation].input_shape
        parameters = {xform_name(name, "-") for name in (shape.members if shape else {})} | {
            "query",
            "output",
            "region",
        }
        options = {
            word[2:].removeprefix("no-") for word in command.split() if re.fullmatch(r"--[a-z0-9-]+", word)
        }
        assert options <= parameters, f"{page}: {command}"


def test_etcd_resize_commands_parse_and_use_declared_parameters() -> None:
    documented = [
        (page, re.sub(r'\)(?:"?$| .*)', "", command)) for page, command in find_commands("etcd-resize")
    ]
    assert len(documented) > 30
    parameters = _read_declared_parameters("README.md")
    for page, command in documented:
        words, etcdctl_words = split_program_arguments(shlex.split(command.partition(" > ")[0])[1:])
        EtcdctlArguments(etcdctl_words or ()).check()
        has_no_arguments = words[1:] == []  # as in "run etcd-resize restart"
        assert is_accepted(build_parser(), [*words, "--help"] if has_no_arguments else words), (
            f"{page}: {command}"
        )
        untagged = [word for previous, word in pairwise(words) if previous != "--tag"]
        named = {word.partition("=")[0] for word in untagged if re.match(r"[A-Z]\w+=", word)}
        role_parameters = (
            set(release_files.load_template("prefix-role.yaml")["Parameters"])
            if words[0] == "role"
            else set()
        )
        assert named <= parameters | role_parameters, f"{page}: {command}"


def test_wheel_install_commands_include_a_directory() -> None:
    """Without a directory, pipx 1.1 of Debian 12 searches the package index for a project of that name."""
    sources = [*PAGES, *(ROOT / "scripts" / name for name in ("release.py", "upload.sh"))]
    text = "\n".join(source.read_text(encoding="utf-8") for source in sources)
    wheels = re.findall(r"(?:pip|pipx) install (\S*etcd_resize-\S*\.whl)", text)
    assert len(wheels) > 2
    assert [wheel for wheel in wheels if "/" not in wheel] == []


def test_every_alarm_description_recommends_a_valid_command() -> None:
    """The alarm's message is the first thing that an operator reads at night."""
    watch = (ROOT / "watch.yaml").read_text(encoding="utf-8")
    advised = re.findall(
        r"AlarmDescription: !Sub >-\n.*\n +Runbook: .*\n +Run etcd-resize (.+)$", watch, re.MULTILINE
    )
    assert len(advised) == watch.count("Type: AWS::CloudWatch::Alarm")
    assert [words for words in advised if not is_accepted(build_parser(), words.split())] == []


def test_playground_commands_parse() -> None:
    documented = find_commands(".venv/bin/python", "-m", "playground")
    assert len(documented) > 1
    for page, command in documented:
        assert is_accepted(_build_parser(), shlex.split(command)[3:]), f"{page}: {command}"
    assert not is_accepted(_build_parser(), ["helath"])


def is_accepted(argument_parser: ArgumentParser, arguments: list[str]) -> bool:
    """Return whether the parser accepts these arguments."""
    try:
        argument_parser.parse_args(arguments)
    except SystemExit as system_exit:
        return system_exit.code == 0
    return True
