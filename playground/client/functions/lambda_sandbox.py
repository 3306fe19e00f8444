"""Restrict the process of a function, and the programs that it starts, as Lambda's sandbox does.

The kernel enforces three restrictions: ``fallocate`` fails with EPERM, ``/dev/shm`` does not exist, and only the
function's temporary folder is writable. That folder stands in for ``/tmp``, because the playground's own files can
be in the host's ``/tmp``. This needs root, and Linux 5.12 or later.
"""  # noqa: INP001 - the folder is on the functions' PYTHONPATH, so it is not a package

import ctypes
import errno
import os
import struct
import tempfile
from pathlib import Path

DEVICES = ("null", "zero", "random", "urandom")
FALLOCATE_NUMBERS = {"x86_64": 285, "aarch64": 47}
"""The number of the system call ``fallocate``, by CPU architecture."""
MOUNT_SETATTR_NUMBER = 442
CLONE_NEWNS = 0x20000
MS_BIND, MS_REC, MS_SLAVE = 0x1000, 0x4000, 0x80000
AT_FDCWD, AT_RECURSIVE, MOUNT_ATTR_RDONLY = -100, 0x8000, 1
PR_SET_SECCOMP, SECCOMP_MODE_FILTER = 22, 2
SECCOMP_RET_ERRNO, SECCOMP_RET_ALLOW = 0x50000, 0x7FFF0000
BPF_LOAD_WORD, BPF_JUMP_IF_EQUAL, BPF_RETURN = 0x20, 0x15, 0x06

_libc = ctypes.CDLL(None, use_errno=True)


def enter_sandbox(temporary_folder: Path) -> None:
    """Apply the restrictions to this process, and create its temporary folder. Raise OSError if that fails."""
    temporary_folder.mkdir(parents=True, exist_ok=True)
    _call_libc("unshare", CLONE_NEWNS)
    # From here on, no change of a mount reaches the host.
    _call_libc("mount", None, b"/", None, MS_REC | MS_SLAVE, None)
    _replace_device_folder()
    _call_libc("mount", bytes(temporary_folder), bytes(temporary_folder), None, MS_BIND, None)
    _change_mount_attributes(Path("/"), added=MOUNT_ATTR_RDONLY)
    _change_mount_attributes(temporary_folder, removed=MOUNT_ATTR_RDONLY)
    os.environ["TMPDIR"] = tempfile.tempdir = str(temporary_folder)
    _forbid_fallocate()


def _replace_device_folder() -> None:
    """Cover /dev with a folder that contains only ``DEVICES``."""
    descriptors = {Path("/dev", name): os.open(Path("/dev", name), os.O_PATH) for name in DEVICES}
    _call_libc("mount", b"tmpfs", b"/dev", b"tmpfs", 0, None)
    for path, descriptor in descriptors.items():
        path.touch()
        _call_libc("mount", b"/proc/self/fd/%d" % descriptor, bytes(path), None, MS_BIND, None)
        os.close(descriptor)


def _change_mount_attributes(path: Path, *, added: int = 0, removed: int = 0) -> None:
    """Add or remove attributes of the mount at ``path``, and of all mounts below it."""
    attributes = struct.pack("4Q", added, removed, 0, 0)
    _call_libc(
        "syscall", MOUNT_SETATTR_NUMBER, AT_FDCWD, bytes(path), AT_RECURSIVE, attributes, len(attributes)
    )


def _forbid_fallocate() -> None:
    """Install a seccomp filter that answers ``fallocate`` with EPERM."""
    instructions = [
        (BPF_LOAD_WORD, 0, 0, 0),  # The first word is the number of the system call.
        (BPF_JUMP_IF_EQUAL, 0, 1, FALLOCATE_NUMBERS[os.uname().machine]),
        (BPF_RETURN, 0, 0, SECCOMP_RET_ERRNO | errno.EPERM),
        (BPF_RETURN, 0, 0, SECCOMP_RET_ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *fields) for fields in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    _call_libc("prctl", PR_SET_SECCOMP, SECCOMP_MODE_FILTER, program, 0, 0)


def _call_libc(name: str, *arguments: int | bytes | None) -> None:
    """Call a function of the C library, and raise OSError if it fails."""
    words = [ctypes.c_long(argument) if isinstance(argument, int) else argument for argument in arguments]
    if getattr(_libc, name)(*words):
        raise OSError(ctypes.get_errno(), f"{name}: {os.strerror(ctypes.get_errno())}")
