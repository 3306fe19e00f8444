"""Fork the processes of Lambda functions from one process that has already loaded boto3.

Most of a cold start is spent on importing boto3 and parsing its service models. Lambda's runtime provides boto3, so
that work is the same for every function. Everything else is loaded anew in each process: the environment,
``sitecustomize``, the layers and the function's code.

This file is run as a script, with a Unix socket as its standard input. It exits when that socket is closed.
``forked_process.py`` is its client. A request is one line of JSON, and carries four file descriptors: the new
process's standard input, output and error, and a pipe. The new process writes its ID to the pipe, and keeps the pipe
open until it exits.
"""

from __future__ import annotations

import functools
import gc
import importlib
import json
import os
import runpy
import signal
import socket
import sys
from typing import Any

PRELOADED_SERVICES = ("s3", "ec2", "lambda", "cloudformation")
"""The services that most functions use, and whose models are large."""
RECEIVE_BYTES = 65536
DESCRIPTORS_PER_REQUEST = 4


def preload_boto3() -> None:
    """Import boto3, and parse the service models into a cache that all sessions use."""
    importlib.import_module("boto3")
    loaders = importlib.import_module("botocore.loaders")
    loaders.JSONFileLoader.load_file = staticmethod(functools.cache(loaders.JSONFileLoader().load_file))
    loader = loaders.create_loader()
    for name in ("endpoints", "partitions"):
        loader.load_data(name)
    for service in PRELOADED_SERVICES:
        for model in ("service-2", "endpoint-rule-set-1"):
            loader.load_service_model(service, model)
    gc.freeze()


def serve_until_forked(requests: socket.socket) -> tuple[dict[str, Any], list[int]]:
    """Fork a process for each request. Only the new process returns, with its request and file descriptors."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # The kernel then reaps the processes that exit.
    while True:
        line = b""
        descriptors: list[int] = []
        while not line.endswith(b"\n"):
            data, received, _, _ = socket.recv_fds(requests, RECEIVE_BYTES, DESCRIPTORS_PER_REQUEST)
            if not data:
                sys.exit()
            line, descriptors = line + data, descriptors + received
        if os.fork() == 0:
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            return json.loads(line), descriptors
        for descriptor in descriptors:
            os.close(descriptor)


def run_script(request: dict[str, Any], descriptors: list[int]) -> None:
    """Run the requested Python script as a newly started interpreter would."""
    *standard_streams, lifetime_pipe = descriptors
    for number, descriptor in enumerate(standard_streams):
        os.dup2(descriptor, number)
        os.close(descriptor)
    os.set_inheritable(lifetime_pipe, False)  # noqa: FBT003 - the argument is positional-only
    os.write(lifetime_pipe, f"{os.getpid()}\n".encode())
    os.chdir(request["directory"])
    os.environ.clear()
    os.environ.update(request["environment"])
    sys.path[:0] = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    sys.modules.pop("sitecustomize", None)  # Debian has a module of this name, too.
    importlib.import_module("sitecustomize")
    sys.argv = [request["script"]]
    runpy.run_path(request["script"], run_name="__main__")


if __name__ == "__main__":
    preload_boto3()
    with socket.socket(fileno=os.dup(sys.stdin.fileno())) as connection:
        forked_request, forked_descriptors = serve_until_forked(connection)
    run_script(forked_request, forked_descriptors)
