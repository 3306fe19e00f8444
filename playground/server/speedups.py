"""Patch ministack to use less processor time. None of these patches changes what a client of the local AWS sees."""

from __future__ import annotations

import gc
import hashlib
import os
import subprocess
import tempfile
import threading
import zipfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import yaml

from playground.server import internals
from playground.server.aws_lambda.forked_process import ForkedProcess, ForkServer

GARBAGE_COLLECTION_THRESHOLD = 50_000
"""How many objects the server allocates between two garbage collections. With Python's default of 700, the collector
keeps scanning the templates and the events of all stacks."""


def install_speedups() -> None:
    """Apply all patches of this module."""
    _parse_templates_with_libyaml()
    _share_extracted_function_code()
    _fork_function_processes()
    _trust_only_the_local_certificate()
    gc.set_threshold(GARBAGE_COLLECTION_THRESHOLD)


def _parse_templates_with_libyaml() -> None:
    """Replace ministack's YAML parser, which is written in Python, with the one that is written in C."""

    class TemplateLoader(yaml.CSafeLoader):
        yaml_constructors = internals.templates.CfnLoader.yaml_constructors

    internals.templates.CfnLoader = TemplateLoader


class SharedZipFile(zipfile.ZipFile):
    """The zip file of a function or a layer, which is extracted only once for all processes that use it.

    Lambda's code directories are read-only, so functions cannot tell that they share them. Python also keeps the
    bytecode there, so only the first process compiles the modules.
    """

    _extraction_lock = threading.Lock()

    def link_extracted_files(self, target: str) -> None:
        """Replace the empty directory ``target`` with a link to the extracted content of this zip file."""
        contents = repr([(entry.filename, entry.CRC, entry.file_size) for entry in self.infolist()])
        shared = Path(tempfile.gettempdir(), f"code-{hashlib.sha256(contents.encode()).hexdigest()[:16]}")
        with self._extraction_lock:
            if not shared.exists():
                # Extract under another name, so that a failure leaves no incomplete directory behind.
                incomplete = Path(tempfile.mkdtemp())
                zipfile.ZipFile.extractall(self, incomplete, self.infolist())
                incomplete.rename(shared)
        Path(target).rmdir()
        Path(target).symlink_to(shared)

    def namelist(self) -> list[str]:
        """Return no names, so that ministack does not resolve the path of each file at every cold start.

        It does that to keep files inside the target directory, which ``zipfile`` ensures as well.
        """
        return []

    extractall = link_extracted_files  # type: ignore[assignment]


def _share_extracted_function_code() -> None:
    """Make ministack extract each function and layer once, instead of once for every cold start."""
    internals.lambda_runtime.zipfile = SimpleNamespace(**{**vars(zipfile), "ZipFile": SharedZipFile})


def _fork_function_processes() -> None:
    """Make ministack start the process of a Python function through a fork server.

    The functions inside the VPC need a fork server of their own, because they run in a mount namespace with the
    VPC's name server.
    """
    servers: dict[str, ForkServer] = {}
    lock = threading.Lock()

    def start_process(
        command: Sequence[str], *, cwd: str, env: Mapping[str, str], **options: Any
    ) -> ForkedProcess | subprocess.Popen[str]:
        python, script = command[0], command[-1]
        if not script.endswith(".py") or _brings_own_botocore(cwd, env):
            return subprocess.Popen(command, cwd=cwd, env=env, **options)
        in_vpc = env.get("IN_VPC", "")
        with lock:
            if in_vpc not in servers or not servers[in_vpc].is_running:
                servers[in_vpc] = ForkServer(python, {**os.environ, "IN_VPC": in_vpc})
        return servers[in_vpc].start_script(script, cwd, env)

    internals.lambda_runtime.subprocess = SimpleNamespace(**{**vars(subprocess), "Popen": start_process})


def _brings_own_botocore(code_dir: str, environment: Mapping[str, str]) -> bool:
    """Return whether a function or one of its layers has a botocore, which takes precedence over the runtime's."""
    layers = filter(None, environment.get("_LAMBDA_LAYERS_DIRS", "").split(os.pathsep))
    folders = [Path(code_dir), *(Path(layer, "python") for layer in layers)]
    return any((folder / "botocore").exists() for folder in folders)


def _trust_only_the_local_certificate() -> None:
    """Make the functions trust only the certificate of the local AWS, which is the only HTTPS server they reach.

    ministack would add all of the system's authorities, and OpenSSL 3.0 parses them again for every connection.
    """
    internals.tls.ca_bundle_path = lambda certificate_path: certificate_path
