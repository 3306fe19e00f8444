"""Run the documentation's commands as a user would: in a shell in a checkout, with the playground as AWS."""

from __future__ import annotations

import json
import os
import re
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Self

from playground.client.installed_cli import install_cli
from playground.host import tools
from playground.host.tools import ROOT, find_etcd
from playground.host.waiting import wait_until
from playground.load.world import World
from tests.support.checkout.git_origin import OriginRepository
from tests.support.stacks.permissions import create_role, sign_in_as_operator

PLACEHOLDER_PATTERN = re.compile(r"…|<[A-Za-z]+>|0123456789abcdef0")
"""The placeholders that the reader of a page must replace."""
VPC_COMMAND = " $(etcd-resize vpc"
"""The command with which the pages find the network for a new stack."""
DEFAULT_STACK_COMMAND_PATTERN = re.compile(r"\betcd-resize (?=[a-z])(?!.*--(?:stack|config-env) )")
"""The command without ``--stack`` or ``--config-env``, by which the pages refer to the stack ``etcd``."""
COMMAND_TIMEOUT_SECONDS = 900


class DocShell:
    """A shell that runs a page's commands against a stack's playground, replacing only the placeholders.

    By default, ``sam deploy`` uses the playground's build, and ``etcd-resize`` is installed. With ``origin``, the
    folder is only a fresh clone, because the page's own commands do the rest.
    """

    def __init__(self, world: World, folder: Path, origin: OriginRepository | None = None) -> None:
        self._world, self._playground, self._folder = world, world.playground, folder
        programs = [str(find_etcd().parent), self._playground.environment["PATH"]]
        if origin:
            origin.clone(folder)
        else:
            folder.mkdir(exist_ok=True)
            self._write_samconfig()
            programs.insert(0, str(install_cli(self._playground)))
        self._environment = {
            **os.environ,
            **self._playground.environment,
            "PATH": os.pathsep.join(programs),
            "XDG_CONFIG_HOME": str(self.config_folder),
        }

    def use_policy(self, policy: str) -> Self:
        """Run all further commands under one of the operators' policies instead of as an administrator."""
        self._environment |= sign_in_as_operator(self._playground, policy, self._world.stack)
        return self

    def use_printed_policy(self, policy: str) -> Self:
        """Run all further commands under the policy that the command prints for the role of this stack."""
        document = json.loads(self.run_commands([f"etcd-resize role --policy {policy} 2>/dev/null"]))
        role = f"{self._world.stack}-{policy}"
        create_role(self._playground, role, document)

        self._environment["AWS_SESSION_TOKEN"] = f"role/{role}"
        return self

    def _write_samconfig(self) -> None:
        """Write a samconfig.toml that makes ``sam deploy`` use the playground's build and this stack's name."""
        config = (ROOT / "samconfig.toml").read_text(encoding="utf-8")
        name = 'stack_name = "etcd"'
        assert name in config
        config = config.replace(name, f'stack_name = "{self._world.stack}"')
        section = "\n[default.deploy.parameters]\n"
        assert section in config
        config = config.replace(section, f'{section}template_file = "{self._playground.built_template}"\n')
        (self._folder / "samconfig.toml").write_text(config, encoding="utf-8")

    @property
    def folder(self) -> Path:
        return self._folder

    @property
    def config_folder(self) -> Path:
        """Return the user's configuration folder, which is outside ``folder``."""
        return self._folder.with_name(f"{self._folder.name}-settings")

    def build_substitutions(self) -> dict[str, str]:
        """Map the placeholders and example values of the pages to their values here, in order of replacement.

        The parameters for a new stack's network are extended by shorter timeouts.
        """
        parameters = self._playground.get_required_parameters()
        groups = self._playground.client("ec2").describe_security_groups()["SecurityGroups"]
        default = next(group["GroupId"] for group in groups if group["VpcId"] == parameters["VpcId"])
        etcd = f"EtcdVersion={parameters.pop('EtcdVersion')}" if "EtcdVersion" in parameters else ""
        existing_version = tools.SUPPORTED_ETCD_VERSIONS[0]  # fits the existing clusters that the tests join
        joining = (
            etcd
            if existing_version not in self._playground.etcd_binaries
            else f"EtcdVersion={self._playground.format_etcd_version_parameter(existing_version)}"
        )
        timeouts = " ".join(f"{name}={value}" for name, value in self._world.timeout_parameters.items())
        network = " ".join(f"{name}={value}" for name, value in parameters.items())
        return {
            VPC_COMMAND: f" {timeouts} {etcd}{VPC_COMMAND}",
            "vpc-0123456789abcdef0": parameters["VpcId"],
            "subnet-0aaaaaaaaaaaaaaaa,subnet-0bbbbbbbbbbbbbbbb,subnet-0cccccccccccccccc": parameters[
                "SubnetIds"
            ],
            "rtb-0123456789abcdef0": self._playground.route_table_id,
            "ClientCidr=10.0.0.0/16": f"ClientCidr={parameters['ClientCidr']} {timeouts} {etcd}",
            "sg-… VpcId=… SubnetIds=…": f"{default} {network} {timeouts} {joining}",
            " …": f" {network} {timeouts} {etcd}",
        }

    def run_commands(
        self, lines: Sequence[str], replacements: Mapping[str, str] | None = None, answers: str = ""
    ) -> str:
        """Run these lines, assert that they succeed, and return their output.

        ``replacements`` replaces example values of a page before the standard substitutions apply. Each of its keys
        must occur in the lines. ``answers`` is the input for programs that prompt.
        """
        return self._run_script(self._build_script(lines, replacements), answers)

    @contextmanager
    def hold_question(self, lines: Sequence[str]) -> Iterator[Callable[[], str]]:
        """Run these lines up to their first question, and yield a function that confirms it.

        That function asserts that the lines succeed, and returns their whole output. A later question gets no answer.
        """
        command = [*self._playground.in_vpc_prefix, "sh", "-euc", self._build_script(lines, None)]
        with (
            tempfile.NamedTemporaryFile() as log,
            subprocess.Popen(
                command,
                env=self._environment,
                cwd=self._folder,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=subprocess.STDOUT,
                text=True,
            ) as process,
        ):

            def read_output() -> str:
                return Path(log.name).read_text(encoding="utf-8")

            def is_asking() -> bool:
                assert process.poll() is None, f"the command has asked no question:\n{read_output()}"
                return "Type the name of the stack" in read_output()

            def confirm() -> str:
                process.communicate(f"{self._world.stack}\n", COMMAND_TIMEOUT_SECONDS)
                assert process.returncode == 0, read_output()
                return read_output()

            wait_until(is_asking, "the command asks its question", COMMAND_TIMEOUT_SECONDS)
            yield confirm

    def run_verbatim(self, lines: Sequence[str], answers: str = "") -> str:
        """Run these lines without any substitution, assert that they succeed, and return their output."""
        return self._run_script("\n".join(lines), answers)

    def add_playground_parameters(self, file: Path | None = None) -> None:
        """Add the playground's etcd and short timeouts to each list in samconfig.toml that sets three members."""
        file, size = file or self._folder / "samconfig.toml", '"ClusterSize=3",'
        additions = self.build_substitutions()[VPC_COMMAND].removesuffix(VPC_COMMAND).strip()
        text = file.read_text(encoding="utf-8")
        assert size in text
        file.write_text(text.replace(size, f'{size} "{additions}",'), encoding="utf-8")

    def _build_script(self, lines: Sequence[str], replacements: Mapping[str, str] | None) -> str:
        """Join the lines into a script, replace its placeholders, and point the command to this stack."""
        script = "\n".join(lines)
        for example, value in (replacements or {}).items():
            assert example in script, f"{example} is not in {script}"
            script = script.replace(example, value)
        if PLACEHOLDER_PATTERN.search(script) or VPC_COMMAND in script:
            for example, value in self.build_substitutions().items():
                script = script.replace(example, value)
        assert not PLACEHOLDER_PATTERN.search(script), f"what is to be put in? {script}"
        return DEFAULT_STACK_COMMAND_PATTERN.sub(f"etcd-resize --stack {self._world.stack} ", script)

    def deploy(self, lines: Sequence[str], replacements: Mapping[str, str] | None = None) -> str:
        """Run lines that deploy this stack, assert that they succeed, and return their output."""
        output = self.run_commands(lines, replacements)
        names = (
            f"stack - {self._world.stack} ",
            f"{self._world.stack}: CREATE_",
            f"{self._world.stack}: UPDATE_",
        )
        assert any(name in output for name in names), f"another stack than {self._world.stack}:\n{output}"
        self._world.tls = self._world.tls and "Tls=off" not in " ".join(lines)
        return output

    def run_and_keep_environment(
        self, lines: Sequence[str], replacements: Mapping[str, str] | None = None
    ) -> str:
        """Run these lines, keep the variables that they export for later commands, and return their output."""
        output = self._run_script(f"{self._build_script(lines, replacements)}\nenv -0 > exported")
        exported = (self._folder / "exported").read_text(encoding="utf-8").rstrip("\0").split("\0")
        self._environment = dict(pair.split("=", 1) for pair in exported)
        return output

    def _run_script(self, script: str, answers: str = "") -> str:
        process = subprocess.run(
            [*self._playground.in_vpc_prefix, "sh", "-euc", script],
            env=self._environment,
            cwd=self._folder,
            input=answers,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=COMMAND_TIMEOUT_SECONDS,
            check=False,
        )
        assert process.returncode == 0, f"{script} ended with {process.returncode}:\n{process.stdout}"
        if self._environment.get("AWS_SESSION_TOKEN"):
            assert "without the permission" not in process.stdout, f"{script} was denied:\n{process.stdout}"
        return process.stdout
