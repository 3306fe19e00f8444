"""Print the part of the public interface that Python code defines, in the format of promised.txt.

This program imports the code and inspects its objects, so that it does not matter how or where the source defines
them. ``names.py`` runs it in a process of its own, because the code may be that of a release.
"""

# ruff: noqa: SLF001 - argparse has no public way to list the arguments of a parser

from __future__ import annotations

import argparse
import inspect
import re
from collections.abc import Iterator
from dataclasses import MISSING, fields, is_dataclass, replace
from typing import Any, get_args, get_type_hints
from unittest.mock import MagicMock

from botocore.exceptions import ClientError

from etcd_resize.aws.bucket.snapshots import SnapshotStore
from etcd_resize.aws.bucket.state import StateStore
from etcd_resize.maintenance.report.metrics import build_metrics
from etcd_resize.model.formats.serialization import map_fields_to_json_keys
from etcd_resize.model.health import report
from etcd_resize.model.recovery import prefix_restore
from etcd_resize.model.recovery.snapshots import KeyspaceSummary, SnapshotCopyRecord
from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.deployment.messages.costs import build_sample_health_report
from etcd_resize_cli.subcommands.parsers import SubcommandParser
from playground.__main__ import _build_parser as build_playground_parser
from scripts.interface.documents import build_sample, list_document_entries

PROMISED_RECORD_NAMES = {
    "ClientRegistry": "Clients",
    "KeyspaceSummary": "Contents",
    "RefreshRecord": "Refresh",
    "SnapshotCheckResult": "Checked",
    "SnapshotCopyRecord": "Copied",
    "StoredSettings": "KeptSettings",
}
"""The names under which promised.txt lists the stored records whose classes have been renamed."""
STATE_READERS = [method for name, method in vars(StateStore).items() if name.startswith("read_")]


def list_parser_entries(command: str, parser: argparse.ArgumentParser) -> Iterator[str]:
    """Yield the arguments of a command like ``etcd-resize client``, followed by those of its subcommands."""
    if isinstance(parser, SubcommandParser):
        parser.load_arguments()
    positionals = [action for action in parser._actions if not action.option_strings]
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for name, subparser in action.choices.items():
                yield f"subcommand {command} {name}"
                yield from list_parser_entries(f"{command} {name}", subparser)
        elif not isinstance(action, argparse._HelpAction):
            for name in action.option_strings or [f"#{positionals.index(action) + 1}"]:
                yield from _list_argument_entries(f"{command} {name}", action)


def _list_argument_entries(name: str, action: argparse.Action) -> Iterator[str]:
    """Yield one entry for each way to use an argument, so that it may accept more than before, but not less."""
    is_optional = action.nargs in {0, argparse.OPTIONAL, argparse.ZERO_OR_MORE, argparse.REMAINDER}
    if is_optional and action.option_strings:
        yield f"argument {name}"
    if action.nargs != 0:
        yield from (f"argument {name} {value}" for value in action.choices or ["VALUE"])
    takes_several = action.nargs in {argparse.ZERO_OR_MORE, argparse.ONE_OR_MORE, argparse.REMAINDER}
    if takes_several or isinstance(action, argparse._AppendAction):
        yield f"argument {name} ..."
    if action.required if action.option_strings else not is_optional:
        yield f"required {name}"


def list_stored_entries() -> Iterator[str]:
    """Yield the fields of each record that the functions read from the bucket, or from a snapshot's metadata."""
    for annotation in (*(get_type_hints(reader)["return"] for reader in STATE_READERS), KeyspaceSummary):
        for record in _find_dataclasses(annotation):
            name = PROMISED_RECORD_NAMES.get(record.__name__, record.__name__)
            yield from _list_field_entries(f"{name} ", record)


def _list_field_entries(path: str, record: Any) -> Iterator[str]:
    """Yield the JSON keys and the types of a dataclass, including those of its nested dataclasses.

    The names of the nested dataclasses are left out of the entries, so that those classes may be renamed.
    """
    annotations, keys = get_type_hints(record), map_fields_to_json_keys(record)
    for field in fields(record):
        name, nested_records = path + keys[field.name], _find_dataclasses(annotations[field.name])
        # promised.txt has the earlier name of this alias.
        type_name = str(field.type).replace("ArchiveChecksums", "Archives")
        for nested in nested_records:
            type_name = re.sub(rf"\b{nested.__name__}\b", "…", type_name)
        yield f"stored {name}: {type_name}"
        if field.default is MISSING and field.default_factory is MISSING:
            yield f"required {name}"
        for nested in nested_records:
            yield from _list_field_entries(f"{name}.", nested)


def _find_dataclasses(annotation: Any) -> list[Any]:
    """Return the dataclasses that an annotation like ``tuple[State, str] | None`` names."""
    if is_dataclass(annotation):
        return [annotation]
    return [record for argument in get_args(annotation) for record in _find_dataclasses(argument)]


def list_bucket_entries() -> Iterator[str]:
    """Yield the objects and the folders that the functions look for in an empty bucket."""
    s3 = MagicMock()
    s3.get_object.side_effect = ClientError({"Error": {"Code": "NoSuchKey"}}, "GetObject")
    for reader in STATE_READERS:
        annotations, (_, *names) = get_type_hints(reader), inspect.signature(reader).parameters
        reader(StateStore("bucket", client=s3), **{name: build_sample(annotations[name]) for name in names})
    snapshots = SnapshotStore("bucket", client=s3)
    snapshots.list_snapshot_uris("cluster")
    snapshots.find_etcd_archive("cluster", "archive")
    keys = [call.kwargs.get("Key") or call.kwargs.get("Prefix") for call in s3.mock_calls]
    keys += [prefix_restore.format_proof_key("cluster"), prefix_restore.format_run_folder("cluster", "run")]
    for key in filter(None, keys):
        _, name, *rest = key.split("/")
        yield f"object bucket {name}{'/' if rest else ''}"


def list_health_entries() -> Iterator[str]:
    """Yield the metrics of a cluster about which everything is known, and the keys of the health report."""
    check = build_sample_health_report(3)
    check = replace(check, observed=replace(check.observed, copy_status=build_sample(SnapshotCopyRecord)))
    yield from (f"metric functions {metric.name}" for metric in build_metrics(check))
    for record in (report.HealthReport, report.ReportedMember, report.StoredMember, report.MemberFigures):
        yield from (f"health functions {key}" for key in map_fields_to_json_keys(record).values())


if __name__ == "__main__":
    print(
        *list_parser_entries("etcd-resize", build_parser()),
        *list_parser_entries("playground", build_playground_parser()),
        *list_stored_entries(),
        *list_bucket_entries(),
        *list_health_entries(),
        *list_document_entries(),
        sep="\n",
    )
