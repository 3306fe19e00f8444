"""Programs that run on instances. The UserData contains their text.

cloud-init is a Python program, so each instance that it configures has Python, but perhaps neither curl nor wget. An
answer to CloudFormation has at most 4,096 bytes, so these programs are small: they have neither types nor docstrings,
and the UserData leaves out their comments. Where a program imports ``fetch``, the UserData has the text of that
function. They import nothing else of this package. After an error, they print one line that says what is wrong.
``tests/integration/instance/test_cloud_init.py`` runs them where they are meant to run.
"""

# ruff: noqa: BLE001, D103
# ruff: noqa: S310 - whatever the URL brings counts only if its sha256 is right
import hashlib
import inspect
import re
import time
import urllib.request
from functools import cache
from pathlib import Path

_FOLDER = Path(__file__).parent
_SHARED = re.compile(r"\n+from etcd_resize\.instance\.on_instance import fetch\n")
_REMARK = re.compile(r"^ *# .*\n| +# [a-z].*", re.MULTILINE)


@cache
def program(name: str) -> str:
    """The text of the program in the file ``name``, as it goes into a UserData."""
    text = _REMARK.sub("", (_FOLDER / name).read_text(encoding="utf-8"))
    return _SHARED.sub(lambda _: "\n\n\n" + _REMARK.sub("", inspect.getsource(fetch)), text)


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
