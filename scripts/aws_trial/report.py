"""Render the results of a trial as Markdown for a bug tracker."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from scripts.aws_trial.assumptions import (
    UNCHECKED_ASSUMPTIONS,
    Assumptions,
    evaluate_assumptions,
    list_unconfirmed_assumptions,
)
from scripts.aws_trial.checks import CheckResult
from scripts.aws_trial.observations import TrialObservations

MAX_CELL_LENGTH = 400
"""The maximum number of characters in a table cell. AWS repeats an error for each enclosing stack, so messages get
long."""
PRINCIPAL_NAME_PATTERN = re.compile(r"(:(?:assumed-role|federated-user|user)/)(?!etcd-)[^\s:]+")
"""The name of the user who ran the trial, as it appears in ARNs in AWS's messages."""


def render_report(facts: TrialObservations, title: str, assumptions: Assumptions) -> str:
    """Render the trial's results as Markdown for a bug tracker.

    The unconfirmed assumptions and the skipped probes come first. The confirmed ones follow in a collapsed section.
    """
    results = evaluate_assumptions(facts, assumptions)
    unconfirmed = list_unconfirmed_assumptions(facts, assumptions)
    held = [sentence for sentence in results if sentence not in unconfirmed]
    lines = [
        f"**{title}: {len(held)} of {len(results)} assumptions hold.** Credentials: {facts.credentials}.",
        "",
    ]
    lines += [*_render_table(results, unconfirmed), ""] if unconfirmed else []
    for probe, reason in facts.skipped.items():
        lines += [f"Skipped {probe}: {_redact_escape_and_truncate_cell(reason)}", ""]
    lines += [
        "<details><summary>What held, and how long it took</summary>",
        "",
        *_render_table(results, held),
        "",
    ]
    lines += [
        "Seconds: " + ", ".join(f"{phase} {seconds:.0f}" for phase, seconds in facts.phase_seconds.items()),
        "",
    ]
    return "\n".join(
        [
            *lines,
            "The trial cannot observe these cases:",
            "",
            *(f"- {assumption}" for assumption in UNCHECKED_ASSUMPTIONS),
            "</details>",
            "",
        ]
    )


def _render_table(results: Mapping[str, CheckResult | None], assumptions: Sequence[str]) -> list[str]:
    rows = [(assumption, results[assumption]) for assumption in assumptions]
    return [
        "| assumption | held | seen |",
        "|---|---|---|",
        *(
            f"| {assumption} | {_format_verdict(row)} | {_redact_escape_and_truncate_cell(row[1]) if row else ''} |"
            for assumption, row in rows
        ),
    ]


def _redact_escape_and_truncate_cell(text: str) -> str:
    """Prepare a message from AWS for a public Markdown table: redact the user's name, escape it and truncate it."""
    line = PRINCIPAL_NAME_PATTERN.sub(r"\1…", " ".join(text.split())).replace("|", "\\|")
    return line if len(line) <= MAX_CELL_LENGTH else f"{line[:MAX_CELL_LENGTH]}…"


def _format_verdict(result: CheckResult | None) -> str:
    return "not seen" if result is None else ("yes" if result[0] else "**no**")
