"""Create, resize, restore and delete a cluster in a real AWS account, and write a report on how AWS behaved.

Run ``make aws-trial``. To use the playground instead, run ``make aws-trial PLAYGROUND=1``.
"""

from __future__ import annotations

import os
import sys
import time
from argparse import Namespace
from collections.abc import Sequence
from pathlib import Path

from botocore.exceptions import BotoCoreError, ClientError
from rich.console import Console

from etcd_resize_cli.cloud.iam.roles import format_role_name
from etcd_resize_cli.cloud.session.denials import SERVICE_CONTROL_POLICY_MESSAGE
from etcd_resize_cli.errors import CommandError
from playground.client import commands
from playground.client.account import REAL_ACCOUNT_VARIABLES, PlaygroundError
from playground.client.local import Playground
from playground.client.profiles import PROFILES, apply_quota_profile
from playground.host import tools
from scripts.aws_trial.assumptions import (
    ASSUMPTIONS,
    Assumptions,
    list_unconfirmed_assumptions,
    select_playground_assumptions,
)
from scripts.aws_trial.report import render_report
from scripts.aws_trial.resources import (
    CLIENT_STACK_NAME,
    KEYS_STACK_NAME,
    OTHER_VPC_STACK_NAME,
    PROBES_NAME,
    SAM_STACK_NAME,
)
from scripts.aws_trial.trial import Trial

VPC_CIDR = "10.0.0.0/20"
MAX_DURATION_HOURS = 2.0
DOLLARS_PER_HOUR = 0.12
"""Price per hour in us-east-1 of three c6g.medium with their volumes. The default type costs less.

See https://aws.amazon.com/ec2/pricing/on-demand/.
"""
ANNOUNCEMENT_TEMPLATE = """\
The trial creates these resources in the account {account}, in {region}:

- the service role {role}, if the account has none. An existing one is updated to this release, and stays
- the stack {name}: an etcd cluster of one, then {peak_size}, then one member, in the default VPC if there is one
- an endpoint for S3 in that VPC, if it has none: this briefly interrupts open connections to S3 from that VPC
- the stack {client}: a function that writes to the cluster
- the stack {probes}: a function with a role, and briefly an SSM parameter and three secrets
- the stack {keys}: a KMS key, two buckets, and a function with a role
- the stack {instance}: an instance that is terminated at once
- the stack {other_vpc}: an empty VPC
- a bucket for sam's uploads, and one in another region
- the bucket to which etcd-resize uploads releases. An existing one stays, and keeps the uploaded files
{sam_uploads}
It runs sam deploy on its own stack, and role, deploy, resize, logs, snapshot, restore, repair, delete and purge.
It skips the probes that the account forbids, and lists them in the report.

It takes up to {hours:.0f} hours, most of them at the end: AWS is slow to delete the network interfaces of functions.
It costs about ${dollars:.2f}, for up to {peak_size} {instance_type}.
At the end, and after a failure or Ctrl-C, it deletes what it created. AWS deletes the KMS keys within 30 days.
"""
SAM_UPLOADS_TEMPLATE = """\
- the folder {name}/ in sam's own bucket, for the README's sam build and sam deploy
- that bucket and its stack {stack}, if the region has none. Both stay, because all users of sam share them
"""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the trial, and return the exit status."""
    default = commands.CommonOptions(result=tools.ROOT / "build/aws-trial")
    parser = commands.build_parser(
        "scripts.aws_trial",
        "Check this project's assumptions about AWS.",
        success_condition="all assumptions hold",
        defaults=default,
    )
    parser.add_argument(
        "--playground", action="store_true", help="use the playground, and do not ask for confirmation"
    )
    parser.add_argument("--network", default="", help="first two octets of the playground's IP addresses")
    parser.add_argument(
        "--account", choices=PROFILES, default="established", help="the kind of the playground's account"
    )
    parser.add_argument(
        "--whole-account",
        action="store_true",
        help="use the service role for the whole account, and not one for the trial's stacks",
    )
    options = parser.parse_args(arguments)

    def run(console: Console) -> int:
        if not options.playground:
            return _run_trial_and_write_report(console, options, VPC_CIDR, ASSUMPTIONS, is_real_aws=True)
        playground_options = {"network": options.network, "port": options.port, "etcd": options.etcd}
        with (
            Playground(options.directory, **playground_options) as playground,
            apply_quota_profile(playground.control_dir, options.account),
        ):
            for name in REAL_ACCOUNT_VARIABLES:
                os.environ.pop(name, None)
            os.environ.update(playground.environment, XDG_CONFIG_HOME=str(playground.directory / "config"))
            (playground.control_dir / "terminated-seconds").write_text("60", encoding="utf-8")
            (playground.control_dir / "alarms").write_text("0", encoding="utf-8")
            has_dns = bool(playground.in_vpc_prefix)
            if not has_dns:
                console.print("The trial does not check the DNS names, because only root can open port 53.")
            if has_sandbox := os.geteuid() == 0:
                (playground.control_dir / "lambda-sandbox").touch()
            assumptions = select_playground_assumptions(has_dns=has_dns, has_sandbox=has_sandbox)
            return _run_trial_and_write_report(
                console, options, f"{playground.network}.128.0/20", assumptions, is_real_aws=False
            )

    try:
        return commands.run_with_error_handling(run)
    except (BotoCoreError, ClientError, CommandError) as error:
        print(error, file=sys.stderr)
        if SERVICE_CONTROL_POLICY_MESSAGE in str(error):
            print("If the account is locked to one region, set AWS_REGION to that region.", file=sys.stderr)
        return 1


def print_progress(line: str) -> None:
    """Print a line. If that fails, discard all further output, so that the trial can still clean up.

    In ``make aws-trial | tee log``, Ctrl-C also ends tee, which closes the pipe.
    """
    try:
        print(line, flush=True)
    except OSError:
        with Path(os.devnull).open("wb") as sink:
            for stream in (sys.stdout, sys.stderr):
                os.dup2(sink.fileno(), stream.fileno())


def _run_trial_and_write_report(
    console: Console, options: Namespace, vpc_cidr: str, assumptions: Assumptions, *, is_real_aws: bool
) -> int:
    """Announce and run the trial, write its report to page.md, and return the exit status.

    With ``is_real_aws``, ask for confirmation first.
    """
    folder = options.result
    trial = Trial(folder, vpc_cidr, print_progress, is_aws=is_real_aws, whole_account=options.whole_account)
    # The trial also runs code of the Lambda functions, whose clients do not read AWS_REGION.
    os.environ["AWS_DEFAULT_REGION"] = trial.account.region
    sam_uploads = SAM_UPLOADS_TEMPLATE.format(name=trial.cluster_name, stack=SAM_STACK_NAME)
    placeholders = {
        "sam_uploads": sam_uploads if trial.takes_readme_route else "",
        "name": trial.cluster_name,
        "role": format_role_name(trial.role_prefix),
        "client": CLIENT_STACK_NAME,
        "account": trial.account.account_id,
        "region": trial.account.region,
        "hours": MAX_DURATION_HOURS,
        "probes": PROBES_NAME,
        "keys": KEYS_STACK_NAME,
        "instance": trial.resources.instance_stack,
        "other_vpc": OTHER_VPC_STACK_NAME,
        "instance_type": trial.layout.instance_type,
        "peak_size": trial.layout.peak_size,
    }
    console.print(
        ANNOUNCEMENT_TEMPLATE.format(**placeholders, dollars=MAX_DURATION_HOURS * DOLLARS_PER_HOUR),
        soft_wrap=True,
    )
    if is_real_aws and input("Type yes to go on: ") != "yes":
        return 1
    folder.mkdir(parents=True, exist_ok=True)
    try:
        trial.run()
    finally:
        report = render_report(
            trial.facts,
            f"{'AWS' if is_real_aws else 'The playground'}, {trial.account.region}, {time.strftime('%Y-%m-%d')}"
            f", with the role {placeholders['role']}",
            assumptions,
        )
        report = report.replace(trial.account.account_id, "<account>")
        (folder / "page.md").write_text(report, encoding="utf-8")
        console.print(report, markup=False, highlight=False, soft_wrap=True)
        console.print(f"Written: {folder / 'page.md'}", markup=False, highlight=False)
        if is_real_aws:
            console.print("Please paste it into a new issue of this project.")
        if leftovers := trial.facts.leftover_resources:
            raise PlaygroundError(
                f"These resources of the trial may still exist: {', '.join(leftovers)}."
                " If a stack is among them, see docs/incidents/failed-deletion.md."
            )
    return 1 if list_unconfirmed_assumptions(trial.facts, assumptions) else 0


if __name__ == "__main__":
    sys.exit(main())
