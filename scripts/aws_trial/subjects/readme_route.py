"""Create and resize the cluster with the README's steps, so that the default role must read sam's own bucket.

The trial has a samconfig file and a build of its own. It must neither use nor change those of the clone.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from etcd_resize_cli.samconfig import values, writer
from etcd_resize_cli.samconfig.files import DEFAULT_ENVIRONMENT, OVERRIDES_KEY, read_environments
from scripts.aws_trial.checks import CheckResult
from scripts.aws_trial.context import TrialContext
from scripts.aws_trial.observations import TrialObservations


def create_cluster(trial: TrialContext, parameters: Mapping[str, str]) -> None:
    """Save the settings of the stack, build the clone, and deploy it with these parameters."""
    trial.run_command("samconfig", "--save", "--config-file", str(trial.samconfig), parameters["VpcId"])
    trial.run_sam("build", "--parallel", "--build-dir", str(_get_build_dir(trial)))
    deploy_parameters(trial, parameters)


def deploy_parameters(trial: TrialContext, parameters: Mapping[str, str]) -> None:
    """Change parameters in the trial's samconfig file, and run ``sam deploy``."""
    with writer.lock_environment(read_environments(trial.samconfig)[DEFAULT_ENVIRONMENT]) as environment:
        overrides = values.format_overrides({**environment.parse_overrides(), **parameters})
        writer.save_edits(environment, [(OVERRIDES_KEY, [*overrides])])

    trial.run_sam("deploy", "--template-file", str(_get_build_dir(trial) / "template.yaml"))

    size = trial.account.get_stack_parameters(trial.cluster_name)["ClusterSize"]
    trial.facts.sizes_deployed_with_sam.append(int(size))


def _get_build_dir(trial: TrialContext) -> Path:
    return trial.samconfig.parent / ".aws-sam/build"


def check_sam_creates_and_resizes_cluster(facts: TrialObservations) -> CheckResult | None:
    if not (sizes := facts.sizes_deployed_with_sam):
        return None
    return sizes == [1, facts.peak_size], f"ClusterSize was {', then '.join(map(str, sizes))}"
