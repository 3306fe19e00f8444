"""Derive the verdict on a cluster from its findings. This module does no I/O.

The headline, the exit status, the JSON and ``list`` all read the verdict, so a check only has to choose a severity.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from etcd_resize.model.health.report import DEGRADED, HEALTHY
from etcd_resize_cli.diagnosis.findings import Finding, Severity
from etcd_resize_cli.diagnosis.ranking import diagnose_problems
from etcd_resize_cli.diagnosis.situation import Situation


@dataclass(frozen=True)
class ClusterVerdict:
    """The findings about a cluster, and what follows from them. It informs the user, and blocks no operation."""

    situation: Situation
    findings: Sequence[Finding]
    """The findings, in the order in which they should be fixed."""

    @property
    def severity(self) -> Severity:
        """Return the highest severity of the findings. A cluster that is not known to be healthy has a problem."""
        minimum = Severity.NOTICE if self.situation.is_healthy else Severity.PROBLEM
        return max([minimum, *(finding.severity for finding in self.findings)])

    @property
    def is_healthy(self) -> bool:
        """Return whether ``status`` and ``list`` exit with 0. Warnings and notices do not change that."""
        return self.severity < Severity.PROBLEM

    @property
    def state(self) -> str:
        """Return HEALTHY, DEGRADED or UNAVAILABLE, or an empty string if there is no health report."""
        return HEALTHY if self.is_healthy else self.strict_state

    @property
    def strict_state(self) -> str:
        """Return the state for ``status --json``, which is also degraded while members join or leave."""
        reported = self.situation.report.state
        return DEGRADED if reported == HEALTHY and not self.is_healthy else reported

    @property
    def problems(self) -> list[Finding]:
        """Return the findings because of which the cluster is not healthy."""
        return [finding for finding in self.findings if finding.severity >= Severity.PROBLEM]

    @property
    def warnings(self) -> list[Finding]:
        """Return the findings that need attention, but leave the cluster healthy."""
        return [finding for finding in self.findings if finding.severity == Severity.WARNING]


def judge_cluster(situation: Situation) -> ClusterVerdict:
    """Run all checks on a situation, and return the verdict."""
    return ClusterVerdict(situation, diagnose_problems(situation))
