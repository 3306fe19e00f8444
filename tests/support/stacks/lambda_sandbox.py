"""Run the playground's functions under Lambda's restrictions, and prove that these are in force."""

from __future__ import annotations

import io
import json
import zipfile
from pathlib import Path

from playground.client.local import Playground

PROBE_NAME = "sandbox-probe"
PROBE_PROGRAM = """
import errno, multiprocessing, os, subprocess, tempfile

def attempt(action):
    try:
        action()
    except OSError as error:
        return errno.errorcode[error.errno]
    return "allowed"

def handler(event, context):
    with tempfile.NamedTemporaryFile() as file:
        child = subprocess.run(["fallocate", "--length=1", file.name], capture_output=True, text=True)
        return {
            "write to the temporary folder": attempt(lambda: os.write(file.fileno(), b"-")),
            "write to the code's folder": attempt(lambda: tempfile.mkdtemp(dir=os.getcwd())),
            "write to another folder": attempt(lambda: tempfile.mkdtemp(dir=event["folder"])),
            "fallocate": attempt(lambda: os.posix_fallocate(file.fileno(), 0, 1)),
            "fallocate in a subprocess": "EPERM" if "not permitted" in child.stderr else child.stderr,
            "shared memory": attempt(lambda: os.stat("/dev/shm")),
            "semaphore": attempt(multiprocessing.Lock),
        }
"""


def assert_restrictions_are_in_force(playground: Playground) -> None:
    """Assert that a new function is denied what Lambda denies."""
    functions, code = playground.client("lambda"), io.BytesIO()
    with zipfile.ZipFile(code, "w") as archive:
        archive.writestr("index.py", PROBE_PROGRAM)
    functions.create_function(
        FunctionName=PROBE_NAME,
        Runtime="python3.13",
        Handler="index.handler",
        Role=f"arn:aws:iam::000000000000:role/{PROBE_NAME}",
        Code={"ZipFile": code.getvalue()},
        Timeout=60,
    )
    try:
        event = json.dumps({"folder": str(playground.directory)})
        outcomes = json.load(functions.invoke(FunctionName=PROBE_NAME, Payload=event)["Payload"])
    finally:
        functions.delete_function(FunctionName=PROBE_NAME)
    assert outcomes == {
        "write to the temporary folder": "allowed",
        "write to the code's folder": "EROFS",
        "write to another folder": "EROFS",
        "fallocate": "EPERM",
        "fallocate in a subprocess": "EPERM",
        "shared memory": "ENOENT",
        "semaphore": "ENOENT",
    }


def list_restricted_functions(playground: Playground) -> set[str]:
    """Return the functions that have a running process with a seccomp filter and without /dev/shm."""
    names = set()
    for folder in playground.directory.glob("cloud/tmp/sandbox/*/*"):
        process = Path("/proc", folder.name)
        if (process / "root/dev/null").exists() and not (process / "root/dev/shm").exists():
            assert "Seccomp:\t2" in (process / "status").read_text(encoding="utf-8")
            names.add(folder.parent.name)
    return names
