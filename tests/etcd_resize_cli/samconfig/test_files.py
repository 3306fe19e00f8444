"""Compare our reading of samconfig files with that of the real sam, and test the files that we refuse."""

from __future__ import annotations

import json
import random
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from etcd_resize_cli.command_line.global_options import GlobalOptions
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.samconfig import instructions, values
from etcd_resize_cli.samconfig.files import (
    Environment,
    find_default_file,
    read_environments,
    resolve_overrides,
)
from etcd_resize_cli.samconfig.selection import list_notes
from tests.support.checkout.sam_settings import read_with_sam

TOML = r"""version = 0.1
[default.global.parameters]
stack_name = "etcd"
region = "us-east-1"
[default.deploy.parameters]
parameter_overrides = "ClusterSize=\"3\" SubnetIds=\"subnet-1,subnet-2\" RestoreFrom=\"\""  # as --guided saves it
tags = "team=\"data base\" stage=\"test\""

[prod.global.parameters]
stack_name = "overridden"
region = "eu-west-1"
parameter_overrides = ["InstanceType=m7g.large"]
[prod.build.parameters]
region = "only-for-a-build"
[prod.deploy.parameters]
stack_name = "etcd-prod"
profile = "prod"
role_arn = "arn:aws:iam::123456789012:role/etcd-resize"
notification_arns = "arn:a arn:b"
tags = ["cost center=Köln 1", "team=data"]
parameter_overrides = [
  "ClusterSize=3 VolumeSize=20",
  'EtcdOptions="a=1 b=2"',
  "EtcdVersion=3.7.5#sha256=abc",
  "ClusterSize=5",
]

[bare.deploy.parameters]
stack_name = "inherits-nothing"
parameter_overrides = ""
"""
YAML = """version: 0.1
shared: &shared
  - VolumeSize=20
  - EtcdOptions='a=1 b=2'
default:
  deploy:
    parameters: &parameters
      stack_name: etcd
      profile: no
      notification_arns: [arn:a, arn:b]
      parameter_overrides: >-
        ClusterSize=3
        Tls=off
prod:
  deploy:
    parameters:
      <<: *parameters
      stack_name: etcd-prod
      profile: "012345670123"
      tags: team=data stage=prod
      parameter_overrides:
        - *shared
        - ClusterSize=5 # a comment
        -
"""
INCLUDED_FILES = {
    "shared/base.yaml": "$include: [file://network.toml, file://empty.yml]\nClusterSize: 3\nQuoted: '\"a\"'\n",
    "shared/network.toml": 'SubnetIds = ["subnet-1", " subnet-2", "", 3]\nVolumeSize = 2_0\nA = 3.6\nB = true\n',
    "shared/empty.yml": "",
    "list.yml": "- file://shared/base.yaml\n- ClusterSize=5 Tls=off\n- VolumeSize:\n",
}
"""The files that ``FORMS`` includes. Their folder is the current one, and not that of the samconfig file."""
FORMS = {
    ".toml": (
        "parameter_overrides = \"ParameterKey=A,ParameterValue=1,2 ParameterKey=B,ParameterValue='x y'\"",
        r'parameter_overrides = ["ParameterKey=\"A\",ParameterValue=a\\ b", "\"B\"=2"]',
        'parameter_overrides = "file://list.yml"',
        'parameter_overrides = ["ClusterSize=1", "file://shared/base.yaml", {Tls = "on"}]',
        'parameter_overrides = {ClusterSize = 5, SubnetIds = ["a", "b"], EtcdOptions = "a=1 b=2", A = false}',
        '[default.deploy.parameters.parameter_overrides]\n"$include" = "file://list.yml"\nTls = "on"',
        """tags = '"Cost Center"="data 42" "team"="db"'""",
        """tags = '"team"="db" "stage"="prod"'""",
        """tags = ['"Cost Center"="data 42"', "a='b c' d=e", 'query="a=b"']""",
    ),
    ".yaml": (
        "      parameter_overrides: {ClusterSize: 5, Tls: off, A: true, B: '3.10', C: 3.6.17, D: 3.6, E: ~}",
        "      parameter_overrides: [{SubnetIds: [a, 1, null]}, {$include: 'file://list.yml'}, A=2026-01-01]",
        "      parameter_overrides: {A: 2026-01-01, B: 10.0.0.0/16, C: 1h, D: -1, E: '012', F: 1:30}",
    ),
}
"""One example of each form that sam documents, by the suffix of the file."""
SCALARS = (
    "0",
    "012",
    "09",
    "0o7",
    "0x1F",
    "1_000",
    "+1",
    "1e3",
    "1.",
    ".5",
    "3.10",
    "3.5",
    ".inf",
    "FALSE",
    "no",
)
FRAGMENTS = ("A=", " B=", " C=", "1", "a,b", " ", '"', "'", "\\", "#", "=", "\n", "ü", '"x y"', "'x y'", '""')
"""The pieces from which the generated settings are made."""
TAG_WORDS = ("a", "b_c", '"d"', '"b c"', '"b_c"', "'e f'", '"g=h"', '"it\'s"', '""')


def read_settings(environment: Environment) -> dict[str, Any]:
    """Return the settings of an environment that are not empty."""
    settings = {
        **{key: environment.get_text(key) for key in ("stack_name", "region", "profile", "role_arn")},
        "parameter_overrides": environment.parse_overrides(),
        "tags": environment.parse_setting("tags", values.parse_tags),
        "notification_arns": environment.parse_setting("notification_arns", values.parse_words),
    }
    return drop_empty(settings)


def drop_empty(settings: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in settings.items() if value}


def write_environment(file: Path, line: str) -> Environment:
    """Write a file whose environment ``default`` has this line, and read it."""
    start = (
        'version = 0.1\n[default.deploy.parameters]\nstack_name = "etcd"'
        if file.suffix == ".toml"
        else "version: 0.1\ndefault:\n  deploy:\n    parameters:\n      stack_name: etcd"
    )
    file.write_text(f"{start}\n{line}\n", encoding="utf-8")
    return read_environments(file)["default"]


def ask_sam(folder: Path, environments: list[Environment]) -> list[dict[str, Any]]:
    command_lines = [["--config-file", str(entry.file), "--config-env", entry.name] for entry in environments]
    return [*map(drop_empty, read_with_sam(folder, command_lines))]


def generate_text(generator: random.Random) -> str:
    return "".join(generator.choices(FRAGMENTS, k=generator.randint(0, 5)))


def generate_lines(generator: random.Random) -> Iterator[tuple[str, str]]:
    """Yield settings that may be invalid, each with the suffix of its file."""
    for scalar in SCALARS:
        yield ".yaml", f"      parameter_overrides: {{A: {scalar}}}"
    for _ in range(300):
        for key in ("parameter_overrides", "tags"):
            text = f"A={generate_text(generator)}"
            yield ".toml", f"{key} = {json.dumps(generator.choice([text, [text, 'D=4']]))}"
    for _ in range(150):
        long_form = re.sub("([ABC])=", r"ParameterKey=\1,ParameterValue=", f"A={generate_text(generator)}")
        tags = " ".join("=".join(generator.choices(TAG_WORDS, k=2)) for _ in range(generator.randint(2, 3)))
        yield ".toml", f"parameter_overrides = {json.dumps(long_form)}"
        yield ".toml", f"parameter_overrides = {{A = {json.dumps(generate_text(generator))}}}"
        yield ".toml", f"tags = {json.dumps(tags)}"


@pytest.mark.integration
@pytest.mark.ci
def test_sam_reads_the_same_from_each_file_that_we_accept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for name, text in INCLUDED_FILES.items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text, encoding="utf-8")
    environments: list[Environment] = []
    for name, text in (("a.toml", TOML), ("crlf.toml", TOML.replace("\n", "\r\n")), ("a.yaml", YAML)):
        (tmp_path / name).write_bytes(text.encode())
        environments += read_environments(tmp_path / name).values()
    assert len(environments) == 8
    for suffix, lines in FORMS.items():
        environments += (
            write_environment(tmp_path / f"shared/form-{number}{suffix}", line)
            for number, line in enumerate(lines)
        )
    generator = random.Random(82)  # noqa: S311 - it generates test data
    for number, (suffix, line) in enumerate(generate_lines(generator)):
        environment = write_environment(tmp_path / f"{number}{suffix}", line)
        try:
            read_settings(environment)
        except CommandError:
            continue
        environments.append(environment)
    assert len(environments) > 450
    for environment, expected in zip(environments, ask_sam(tmp_path, environments), strict=True):
        assert read_settings(environment) == expected, environment


@pytest.mark.integration
@pytest.mark.ci
def test_sam_reads_the_values_of_a_pasted_line(tmp_path: Path) -> None:
    generator = random.Random(82)  # noqa: S311 - it generates test data
    usual = [
        "",
        "5",
        "a=1 b=2",
        'say "hi"',
        "it's",
        "3.7.5#sha256=ab",
        "a #b: [c]",
        "YQ==",
        " x ",
        "'q'",
        "😀",
    ]
    generated = [generate_text(generator) for _ in range(60)]
    pasted, wanted = [], []
    for number, value in enumerate([*usual, *generated]):
        for suffix, indentation in ((".toml", ""), (".yml", "    ")):
            file, parameters = tmp_path / f"{number}{suffix}", {"A": value, "B": "2"}
            instruction = instructions.describe_parameters_to_commit(write_environment(file, ""), parameters)
            line = instruction.split("\n")[1]
            pasted.append(write_environment(file, indentation + line))
            # A value without a notation is only named.
            is_omitted = "\\" in value and "Also change A" in instruction
            wanted.append({"B": "2"} if is_omitted else parameters)
    assert [settings["parameter_overrides"] for settings in ask_sam(tmp_path, pasted)] == wanted


@pytest.mark.parametrize(
    ("setting", "cause"),
    [
        ('["EtcdOptions=a=1 max-txn-ops=2"]', "sam would ignore 'max-txn-ops=2' after EtcdOptions"),
        ('"SubnetIds=a, b"', "sam would ignore 'b' after SubnetIds"),
        ('["SubnetIds=a b c"]', "with commas and without spaces, like SubnetIds=a,b,c"),
        ('["RouteTableIds=a b"]', "with commas and without spaces, like RouteTableIds=a,b,c"),
        ('"ParameterKey=SubnetIds,ParameterValue=a b"', "with commas and without spaces"),
        ('["SnapshotRate=rate(2 hours)"]', 'in quotes, like SnapshotRate="a b"'),
        ('"ClusterSize=3 RestoreFrom="', 'write RestoreFrom=""'),
        (r'"ClusterSize=3\nTls=off"', "line break or tab after ClusterSize"),
        ('"ClusterSize = 3"', "does not have the form Name=Value"),
        ('"Tls=off ParameterKey=A,ParameterValue=3"', "sam would not read 'Tls=off "),
        ('"ParameterKey=A,ParameterValue=a b"', "sam would not read 'b'"),
        ('"ParameterKey=A,ParameterValue="', 'write ParameterKey=A,ParameterValue=""'),
        ('"ParameterKey=A,ParameterValue=1,ParameterKey=B,ParameterValue=2"', "separate them with a space"),
        ('"file://missing.yaml"', "missing.yaml: No such file"),
        ('"file://prod.json"', "prod.json: its name must end with one of"),
        ('"file://loop.yaml"', "loop.yaml includes itself"),
        ('{"$include" = 3}', "$include must be a string"),
        ("{EtcdVersion = 3.10}", "put the value of EtcdVersion in quotes"),
        ("{A = {B = 1}}", "the value of A must be a string"),
        ("[3]", "3 is not supported"),
    ],
)
def test_other_forms_are_refused_with_the_cause(
    setting: str, cause: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("loop.yaml").write_text("$include: file://loop.yaml", encoding="utf-8")
    environment = write_environment(tmp_path / "a.toml", f"parameter_overrides = {setting}")
    assert environment.get_text("stack_name") == "etcd"
    with pytest.raises(CommandError, match=r"parameter_overrides in \[default.deploy.parameters\]") as error:
        environment.parse_overrides()
    assert cause in str(error.value)


@pytest.mark.parametrize("text", ['"Cost Center"=data team=db', '"a"="b c" "d"="e"'])
def test_tags_that_sam_would_misread_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match="sam would misread"):
        values.parse_tags(text)


@pytest.mark.parametrize(
    ("line", "is_unsafe"),
    [
        ("disable_rollback = true", True),
        ('disable_rollback = "True"', True),
        ('on_failure = "DO_NOTHING"', True),
        ("express = true", True),
        ("express = false", False),
        ("disable_rollback = false", False),
        ('on_failure = "ROLLBACK"', False),
    ],
)
def test_disabled_rollback_and_express_mode_get_a_warning(
    line: str, tmp_path: Path, *, is_unsafe: bool
) -> None:
    environment = write_environment(tmp_path / "a.toml", line)
    notes = list_notes(GlobalOptions(config_file=environment.file, region="eu-west-1"), "etcd", "eu-west-1")
    assert [note.split()[:2] for note in notes] == [["Warning:", line.partition(" ")[0]]] * is_unsafe


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize(("name", "text"), [("a.toml", TOML), ("a.yaml", YAML)], ids=["toml", "yaml"])
def test_files_that_windows_saves_have_the_same_settings(
    name: str, text: str, encoding: str, tmp_path: Path
) -> None:
    file = tmp_path / name
    file.write_text(text, encoding="utf-8")
    expected = read_environments(file)
    file.write_text(text, encoding=encoding, newline="\r\n")
    assert read_environments(file) == expected


@pytest.mark.parametrize(
    ("name", "content", "cause"),
    [
        ("a.toml", b"version = 0.1\n<<<<<<< HEAD\n", "at line 2"),
        ("a.toml", b"version = 0.1\n# K\xf6ln\n", "it is not UTF-8 at line 2: save it as UTF-8"),
        ("a.toml", b"\xef\xbb\xbfversion = 0.1\n\xf6", "it is not UTF-8 at line 2"),
        ("a.toml", "version = 0.1".encode("utf-16"), "it is not UTF-8 at line 1"),
        ("a.yaml", "version: 0.1".encode("utf-16-le"), "it is not UTF-8 at line 1"),
        ("a.toml", b"[prod]\ndeploy = 1\n", "prod.deploy must contain names with values"),
        ("a.yaml", b"prod: {}\nprod: {}\n", "prod is there twice (at line 2)"),
        ("a.yaml", b"prod:\n\tdeploy:\n", "line 2"),
        ("a.yaml", b"- prod\n", "the file must contain names with values"),
        ("a.json", b"{}", "its name must end with one of .toml, .yaml, .yml"),
    ],
)
def test_broken_file_is_refused_with_the_cause(name: str, content: bytes, cause: str, tmp_path: Path) -> None:
    (tmp_path / name).write_bytes(content)
    with pytest.raises(CommandError, match=f"cannot read .*{name}") as error:
        read_environments(tmp_path / name)
    assert cause in str(error.value)


def test_default_file_is_the_one_that_sam_prefers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert find_default_file() is None
    for name in ("samconfig.yml", "samconfig.yaml", "samconfig.toml"):
        write_environment(Path(name), "")
        assert find_default_file() == Path(name)


def nest_aliases(first: str, template: str) -> str:
    """Return a YAML list in which each item repeats the previous one nine times."""
    items = (f"- &a{number + 1} {template % ','.join([f'*a{number}'] * 9)}\n" for number in range(12))
    return f"- &a0 {first}\n{''.join(items)}"


@pytest.mark.parametrize(
    ("name", "text", "cause"),
    [
        pytest.param("a.yaml", nest_aliases("[A=1]", "[%s]"), "30,000 names and values", id="nested lists"),
        pytest.param("a.yaml", nest_aliases("{A: 1}", "{<<: [%s]}"), "30,000 names and values", id="merges"),
        pytest.param(
            "a.yaml", f"A: [&a {'x' * 9000}{', *a' * 200}]", "1,048,576 characters", id="long alias"
        ),
        pytest.param("a.yaml", "&a [A=1, *a]", "its own value", id="cycle"),
        pytest.param("a.yaml", "? [A]\n: 1", "unhashable key", id="list as a name"),
        pytest.param("a.toml", "".join(f"A{n} = 1\n" for n in range(1001)), "1,000 parameters", id="names"),
        pytest.param("a.yaml", "A=1 " * 8000, "30,000 characters", id="string"),
        pytest.param("a.yaml", "- file://empty.yaml\n" * 101, "100 inclusions", id="inclusions"),
    ],
)
def test_oversized_parameters_file_is_refused(name: str, text: str, cause: str, tmp_path: Path) -> None:
    (tmp_path / "empty.yaml").touch()
    (tmp_path / name).write_text(text, encoding="utf-8")
    with pytest.raises(ValueError, match=cause):
        resolve_overrides(f"file://{tmp_path / name}")
