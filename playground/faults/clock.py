"""Skew the wall clock of one etcd. Run `clock.py PID SECONDS` while the process PID is about to execute etcd.

libfaketime cannot do this, because a Go program does not call a library to get the time. A time namespace cannot
change the wall clock either. However, Go calls a kernel function in the vDSO, which is a page of code in etcd's
memory. This module overwrites that function with one that makes the system call, and adds the offset only to the
wall clock (CLOCK_REALTIME). This works on x86-64, and requires permission to trace etcd.
"""

from __future__ import annotations

import contextlib
import os
import platform
import signal
import struct
import sys
import time
from pathlib import Path

PATCH_TIMEOUT_SECONDS = 10.0
POLL_INTERVAL_SECONDS = 0.001
VDSO_SYMBOL = b"__vdso_clock_gettime"
SYS_CLOCK_GETTIME = 228  # This is the system call number on x86-64.
PT_DYNAMIC, STT_FUNC = 2, 2
DT_STRTAB, DT_SYMTAB, DT_HASH = 5, 6, 4


class ClockError(Exception):
    """The clock cannot be changed. The message gives the reason."""


def build_skewed_clock_gettime_code(seconds: int) -> bytes:
    """Return x86-64 machine code for a clock_gettime function that adds ``seconds`` to CLOCK_REALTIME.

    The register edi holds the clock ID, which is 0 for CLOCK_REALTIME, and rsi points to the result.
    """
    return (
        b"\xb8" + struct.pack("<I", SYS_CLOCK_GETTIME) + b"\x0f\x05"  # mov eax, 228; syscall
        b"\x85\xff\x75\x07"  # test edi, edi; jne over the next
        b"\x48\x81\x06" + struct.pack("<i", seconds) +  # add qword [rsi], seconds
        b"\xc3"
    )  # fmt: skip


def locate_clock_gettime_in_vdso(image: bytes) -> tuple[int, int]:
    """Return the offset and length of clock_gettime in a vDSO image, from its dynamic symbols (see elf(5)).

    Raise ClockError if the symbol is missing.
    """
    begin, size, count = struct.unpack_from("<Q", image, 32)[0], *struct.unpack_from("<HH", image, 54)
    headers = [struct.unpack_from("<IIQQQQQQ", image, begin + number * size) for number in range(count)]
    tables: dict[int, int] = {}
    for kind, _flags, offset, _address, _physical, length, *_ in headers:
        if kind == PT_DYNAMIC:
            tables = dict(struct.iter_unpack("<QQ", image[offset : offset + length]))
    (symbols,) = struct.unpack_from("<I", image, tables[DT_HASH] + 4)
    for number in range(symbols):
        name, info, _other, _section, value, length = struct.unpack_from(
            "<IBBHQQ", image, tables[DT_SYMTAB] + number * 24
        )
        text = image[tables[DT_STRTAB] + name :].partition(b"\0")[0]
        if text == VDSO_SYMBOL and info & 15 == STT_FUNC:
            return value, length
    raise ClockError(f"this kernel's vDSO has no {VDSO_SYMBOL.decode()}")


def skew_clock(pid: int, seconds: int, program: str = "etcd") -> None:
    """Wait until the process runs ``program``, and then shift its wall clock by ``seconds``.

    Raise ClockError if the process cannot be patched in time.
    """
    deadline = time.monotonic() + PATCH_TIMEOUT_SECONDS
    while not _is_running_program(pid, program) or not _try_patch_vdso_clock_gettime(pid, seconds):
        if time.monotonic() > deadline:
            raise ClockError(f"process {pid} never executed {program}, or was always reading the time")
        time.sleep(POLL_INTERVAL_SECONDS)


def get_unsupported_reason() -> str:
    """Return why this host cannot shift the clock of an etcd process, or an empty string if it can."""
    if platform.machine() != "x86_64":
        return f"the code that is written into etcd's vDSO is for x86_64, and this is {platform.machine()}"
    scope = Path("/proc/sys/kernel/yama/ptrace_scope")
    if os.geteuid() and scope.exists() and scope.read_text(encoding="ascii").strip() != "0":
        return "writing into etcd's memory needs root here (kernel.yama.ptrace_scope)"
    return ""


def _is_running_program(pid: int, program: str) -> bool:
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/exe").readlink().name == program
    return False


def _try_patch_vdso_clock_gettime(pid: int, seconds: int) -> bool:
    """Overwrite clock_gettime in a process's vDSO with code that shifts the wall clock by ``seconds``.

    The process is stopped during the change. Return True on success. Return False without changing anything if a
    thread is executing inside the vDSO. Raise ClockError if the function is missing or too short for the new code.
    """
    begin, end = _find_vdso_range(pid)
    os.kill(pid, signal.SIGSTOP)
    try:
        threads = list(Path(f"/proc/{pid}/task").iterdir())
        if any(begin <= _read_instruction_pointer(thread) < end for thread in threads):
            return False
        with Path(f"/proc/{pid}/mem").open("r+b", buffering=0) as memory:
            memory.seek(begin)
            offset, length = locate_clock_gettime_in_vdso(memory.read(end - begin))
            if length < len(build_skewed_clock_gettime_code(seconds)):
                raise ClockError(f"this kernel's {VDSO_SYMBOL.decode()} has only {length} bytes")
            memory.seek(begin + offset)
            memory.write(build_skewed_clock_gettime_code(seconds))
    finally:
        os.kill(pid, signal.SIGCONT)
    return True


def _find_vdso_range(pid: int) -> tuple[int, int]:
    for line in Path(f"/proc/{pid}/maps").read_text(encoding="utf-8").splitlines():
        if line.endswith("[vdso]"):
            begin, end = line.split()[0].split("-")
            return int(begin, 16), int(end, 16)
    raise ClockError(f"process {pid} has no vDSO")


def _read_instruction_pointer(thread: Path) -> int:
    """Wait until a thread has stopped, and return the address of its next instruction (see proc_pid_syscall(5))."""
    while True:
        try:
            fields = (thread / "syscall").read_text(encoding="ascii").split()
        except FileNotFoundError:
            return 0  # The thread has exited.
        if fields[0] != "running":
            return int(fields[-1], 16)
        time.sleep(POLL_INTERVAL_SECONDS)


if __name__ == "__main__":
    skew_clock(int(sys.argv[1]), int(sys.argv[2]))
