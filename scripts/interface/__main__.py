"""Check that this checkout keeps the public interface of release 0.19 and later ones, which promised.txt lists.

The interface consists of names and values such as template parameters, stack outputs, the arguments of each
subcommand, and the fields of the JSON that is printed or stored.

    .venv/bin/python -m scripts.interface           run the check
    .venv/bin/python -m scripts.interface 0.20.0    add this release's interface to promised.txt

To retire a name, append `` -> `` and its replacement to its line. The kinds ``stored`` and ``object`` describe stored
data, so they cover all releases. Add a new subcommand that prints JSON to ``JSON_COMMANDS`` in ``documents.py``.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path

from scripts.history import read_release_files
from scripts.interface import files
from scripts.interface.names import (
    NO_CONDITIONS,
    extract_code_names,
    extract_declared_names,
    is_value_accepted,
)

PROMISED_FILE = Path(__file__).with_name("promised.txt")
USER_PAGE_PATTERN = re.compile(r"README\.md|(examples|docs(?!/contributing/))/.*\.md")


def parse_public_interface_baseline(text: str) -> dict[str, frozenset[str]]:
    """Parse promised.txt, which lists the parameters, outputs and other public names of earlier releases.

    Return a mapping from each entry to the CloudFormation conditions under which a stack has it. Retired entries
    are omitted.
    """
    lines = [line for line in text.splitlines() if line and not line.startswith("#") and " -> " not in line]
    parts = [line.split(" if ") for line in lines]
    return {name: frozenset(conditions) for name, *conditions in parts}


def find_backward_incompatible_changes(
    promises: Mapping[str, frozenset[str]], checkout_files: files.FileContents, code_names: Collection[str]
) -> Iterator[str]:
    """Yield each change to the public interface that makes this checkout incompatible with earlier releases.

    These are names that are missing or have a new condition, values that are now rejected, and newly required
    parameters, arguments or fields. A new nested record or a new subcommand may require anything, because no release
    has it. ``code_names`` is the result of ``extract_code_names``.
    """
    present = extract_declared_names(checkout_files) | dict.fromkeys(code_names, NO_CONDITIONS)
    promised_paths = {name.split()[1] for name in promises}
    new_records = tuple(
        f"required {name.removeprefix('stored ').partition(':')[0]}."
        for name in present.keys() - promises.keys()
        if name.startswith("stored ")
    )
    new_subcommands = tuple(
        f"required {name.removeprefix('subcommand ')} "
        for name in present.keys() - promises.keys()
        if name.startswith("subcommand ")
    )
    for name, conditions in promises.items():
        kind, path, value = name.split(" ", 2)
        if kind == "value":
            parameter, _, value = value.partition("=")
            definition = (
                files.load_template(checkout_files, path)["Parameters"].get(parameter)
                if path in checkout_files
                else None
            )
            if definition and not is_value_accepted(definition, value):
                yield name
        elif kind != "required" and not (name in present and present[name] <= conditions):
            yield name
    for name in present.keys() - promises.keys():
        if (
            name.startswith("required ")
            and name.split()[1] in promised_paths
            and not name.startswith((*new_records, *new_subcommands))
        ):
            yield name


def list_new_interface_entries(known_names: Collection[str], release: files.FileContents) -> Iterator[str]:
    """Yield the public names that a release has added to ``known_names``, formatted as lines of promised.txt.

    These are template parameters, outputs and the like, but not the names that Python code defines. Scripts and make
    targets count only if the release's pages for users mention them.
    """
    pages = "\n".join(text for path, text in release.items() if USER_PAGE_PATTERN.fullmatch(path))
    scripts = re.findall(r"\bsh (?:scripts/)?(\w+\.sh)", pages)
    make_commands = "\n".join(re.findall(r"\bmake [^\n`]*", pages))
    documented = {f"make target {target}" for target in re.findall(r"\bmake ([a-z-]+)", make_commands)}
    documented |= {f"make variable {variable}" for variable in re.findall(r"\b([A-Z_]+)=", make_commands)}
    documented |= {f"script file scripts/{script}" for script in scripts}

    for name, conditions in extract_declared_names(release).items():
        if name not in known_names and (name in documented or not name.startswith(("make ", "script "))):
            yield " if ".join([name, *sorted(conditions)])


def main(releases: list[str]) -> str | None:
    """Check that this checkout keeps the public interface of earlier releases. Return an error message or None.

    First, the parameters, outputs and other public names of the ``releases`` are appended to promised.txt.
    """
    text, checkout = PROMISED_FILE.read_text(encoding="utf-8"), files.read_checkout_files()
    for version in releases:
        known_names = {line.partition(" -> ")[0].partition(" if ")[0] for line in text.splitlines()}
        release = read_release_files(version)
        lines = [
            f"\n# {version}",
            *list_new_interface_entries(known_names, release),
            *(name for name in extract_code_names(release) if name not in known_names),
        ]
        text += "\n".join([*lines, ""])
        PROMISED_FILE.write_text(text, encoding="utf-8")
    if problems := [
        *find_backward_incompatible_changes(
            parse_public_interface_baseline(text), checkout, extract_code_names(checkout)
        )
    ]:
        advice = f"Restore these, or add ' -> ' and the replacement in {PROMISED_FILE.name}:"
        return "\n".join(["Earlier releases promise what this checkout lacks.", advice, *problems])
    return None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
