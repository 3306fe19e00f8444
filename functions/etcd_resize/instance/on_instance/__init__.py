"""Provide the programs that run on the instances. Their source text is embedded in the UserData.

``agent.sh`` is the agent, with one script for each command in ``commands/``, and shared functions in ``lib/``. The
other shell scripts run when the instance boots, or when etcd starts. They use only POSIX sh with ``local``, systemd,
OpenSSL and the GNU tools. Comments are stripped from the UserData, so they cost nothing.

cloud-init is a Python program, so each instance that it configures has Python, but perhaps neither curl nor wget. A
response to CloudFormation is limited to 4,096 bytes, so the Python programs are small: they have neither type
annotations nor docstrings. An import of ``fetch`` is replaced with that function's source, so any edit of
``fetch`` changes the UserData. The programs import nothing else from this package. After an error, they print one
line that says what is wrong.

``tests/integration/instance/test_cloud_init.py`` runs the programs under cloud-init.
"""

# ruff: noqa: BLE001, D103
# ruff: noqa: S310 - A download is used only if its SHA-256 checksum matches.
import hashlib
import inspect
import re
import time
import urllib.request
from functools import cache
from pathlib import Path

_PROGRAM_DIR = Path(__file__).parent
_FETCH_IMPORT_PATTERN = re.compile(r"\n+from etcd_resize\.instance\.on_instance import fetch\n")
_COMMENT_PATTERN = re.compile(r"^ *#(?: .*)?\n| +# [a-z].*", re.MULTILINE)


@cache
def read_program(name: str) -> str:
    """Return the program in the file ``name`` for the UserData, without comments and with ``fetch`` inlined."""
    text = _COMMENT_PATTERN.sub("", (_PROGRAM_DIR / name).read_text(encoding="utf-8"))
    return _FETCH_IMPORT_PATTERN.sub(
        lambda _: "\n\n\n" + _COMMENT_PATTERN.sub("", inspect.getsource(fetch)), text
    )


def list_agent_programs() -> list[str]:
    """Return the names of the programs that every instance has, whatever its dialect is."""
    in_folders = (
        path.relative_to(_PROGRAM_DIR)
        for pattern in ("*/*.sh", "*/*.awk")
        for path in _PROGRAM_DIR.glob(pattern)
    )
    return [
        "agent.sh",
        "check.sh",
        "clock.sh",
        "data.sh",
        "limit_logs.sh",
        "prepare.sh",
        *sorted(map(str, in_folders)),
    ]


def fetch(url: str, *sums: str) -> bytes:
    for pause in [5] * 9 + [0]:
        try:
            with urllib.request.urlopen(url, timeout=30) as answer:
                data: bytes = answer.read()
            break
        except Exception as error:
            problem = error
            time.sleep(pause)
    else:
        raise problem
    found = hashlib.sha256(data).hexdigest()
    if found not in sums:
        begin, *wanted = [
            f"{digest[:16]}..." for digest in (found, *sums)
        ]  # a stack's event has no room for all
        raise ValueError(f"its sha256 is {begin}, wanted {' or '.join(wanted)}")
    return data
