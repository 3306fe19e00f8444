"""Creates, resizes and deletes a cluster in a real AWS account, and writes a page about what AWS did.

Type ``make aws-trial``. To try the playground instead, type ``make aws-trial PLAYGROUND=1``.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from rich.console import Console

from playground.client import commands
from playground.client.account import USERS_OWN
from playground.client.local import Playground
from playground.host import tools
from scripts.aws_trial.assumptions import ASSUMPTIONS, HERE, doubtful, page
from scripts.aws_trial.trial import CLIENT, NAME, PROBES, Trial

ADDRESSES = "10.0.0.0/20"
HOURS = 2.0
DOLLARS = 0.12
"""Price per hour in us-east-1 of three c6g.medium with their volumes. The default type costs less.

See https://aws.amazon.com/ec2/pricing/on-demand/.
"""
WILL = """\
This makes in the account {account}, in {region}:

- the service role etcd-resize, if the account has none
- the stack {name}: an etcd cluster of one, then three, then one member, in the default VPC if there is one
- an endpoint for S3 in that VPC, if it has none: other programs there lose their open connections to S3 for a moment
- the stack {client}: a function that writes to the cluster
- the stack {probes}: a function with a role, and for a moment an SSM parameter and a secret
- a bucket for what sam uploads, and for a minute one in another region

It also deletes a few parts of its own stack, and lets etcd-resize repair bring them back.

It takes up to {hours:.0f} hours, most of them at the end: AWS is slow to delete the network interfaces of functions.
It costs about ${dollars:.2f}, for up to three {instance_type}.
At the end, or after Ctrl-C, all of it is deleted, except a KMS key, which AWS deletes after seven days.
"""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the trial. Returns the exit status."""
    default = commands.Options(result=tools.ROOT / "build/aws-trial")
    parser = commands.parser(
        "scripts.aws_trial",
        "Try what this project assumes of AWS.",
        succeeds="all of it held",
        default=default,
    )
    parser.add_argument("--playground", action="store_true", help="try the local AWS, and do not ask")
    parser.add_argument("--network", default="", help="first two numbers of the addresses of the local AWS")
    options = parser.parse_args(arguments)

    def run(console: Console) -> int:
        if not options.playground:
            return _tried(console, options.result, ADDRESSES, ask=True)
        where = {"network": options.network, "port": options.port, "etcd": options.etcd}
        with Playground(options.directory, **where) as playground:
            for name in USERS_OWN:
                os.environ.pop(name, None)
            os.environ.update(playground.environment)
            (playground.control / "alarms").write_text("0", encoding="utf-8")
            return _tried(console, options.result, f"{playground.network}.128.0/20", ask=False)

    return commands.conducted(run)


def _tried(console: Console, folder: Path, addresses: str, *, ask: bool) -> int:
    trial = Trial(
        folder, addresses, lambda line: console.print(line, markup=False, highlight=False), is_aws=ask
    )
    assumed = ASSUMPTIONS if ask else HERE
    will = {"name": NAME, "client": CLIENT, "account": trial.account, "region": trial.region, "hours": HOURS}
    will |= {"probes": PROBES, "instance_type": trial.instance_type}
    console.print(WILL.format(**will, dollars=HOURS * DOLLARS), soft_wrap=True)
    if ask and input("Type yes to go on: ") != "yes":
        return 1
    try:
        trial.run()
    finally:
        folder.mkdir(parents=True, exist_ok=True)
        actual = page(
            trial.facts,
            f"{'AWS' if ask else 'The playground'}, {trial.region}, {time.strftime('%Y-%m-%d')}",
            assumed,
        )
        actual = actual.replace(trial.account, "<account>")
        (folder / "page.md").write_text(actual, encoding="utf-8")
        console.print(actual, markup=False, highlight=False, soft_wrap=True)
        console.print(f"Written: {folder / 'page.md'}", markup=False, highlight=False)
        if ask:
            console.print("Please paste it into a new issue of this project.")
    return 1 if doubtful(trial.facts, assumed) else 0


if __name__ == "__main__":
    sys.exit(main())
