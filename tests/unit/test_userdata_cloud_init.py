"""The dialect cloud-init: the document that the function writes, with the user's own one in it.

``test_instance.py`` runs the stack's part, and ``tests/integration/test_cloud_init.py`` cloud-init itself.
"""

from __future__ import annotations

import email
import hashlib
import io
import json
import sys
import tarfile
from dataclasses import replace
from http.client import IncompleteRead
from pathlib import Path
from types import ModuleType
from typing import Any
from unittest.mock import MagicMock

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from etcd_resize.errors import REASON_LIMIT, InvalidRequest, sentence
from etcd_resize.instance.cloud_init import fetching, render
from etcd_resize.instance.on_instance import program
from etcd_resize.instance.userdata import configuring
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import MemberSpec, Release
from tests.support.events import TUNED

SPEC = MemberSpec(Identity("etcd", "etcd-2", "10.0.0.2"), "etcd", settings=TUNED)
RELEASE = Release("https://mirror/etcd-v3.5.30-linux-{arch}.tar.gz", ("5" * 64, "6" * 64))


def parts(document: bytes) -> list[tuple[str, bytes]]:
    """The type and content of each part, as Python's standard library reads them."""
    message = email.message_from_bytes(document)
    read = [
        (part.get_content_type(), part.get_payload(decode=True))
        for part in message.walk()
        if not part.is_multipart()
    ]
    return [(kind, payload) for kind, payload in read if isinstance(payload, bytes)]


def test_an_image_is_refused() -> None:
    with pytest.raises(InvalidRequest, match="EtcdImage does not work with Dialect=cloud-init"):
        render(replace(SPEC, image="etcd@sha256:" + "0" * 64), b"")


# --- the programs that run on the instance ---


class Answer(io.BytesIO):
    """What ``urlopen`` returns."""


def module(name: str, monkeypatch: pytest.MonkeyPatch) -> Any:
    """A program of the UserData, as a module. cloud-init's modules are not installed here, so they are mocks."""
    for missing in ("cloudinit", "cloudinit.stages", "cloudinit.util"):
        monkeypatch.setitem(sys.modules, missing, MagicMock())
    loaded = ModuleType(name)
    exec(compile(program(f"{name}.py"), name, "exec"), loaded.__dict__)  # noqa: S102 - our own text
    return loaded


FETCHING = pytest.mark.parametrize("name", ["install_etcd", "fetch_user_data"])


@FETCHING
def test_a_download_is_tried_ten_times_five_seconds_apart_and_then_given_up(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    tried: list[str] = []
    slept: list[float] = []

    def refuse(url: str, timeout: float) -> Answer:
        tried.append(url)
        raise OSError("refused")

    monkeypatch.setattr("urllib.request.urlopen", refuse)
    monkeypatch.setattr("time.sleep", slept.append)
    with pytest.raises(OSError, match="refused"):
        module(name, monkeypatch).fetch("https://x", "0" * 64)
    assert len(tried) == 10
    assert sum(slept) == 45


@FETCHING
def test_a_download_cut_short_is_tried_again_and_a_wrong_one_is_not(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    class CutShort(Answer):
        def read(self, *_: Any) -> bytes:
            raise IncompleteRead(b"da")

    answers: list[Answer] = [CutShort(), Answer(b"data"), Answer(b"other"), Answer(b"data")]
    monkeypatch.setattr("urllib.request.urlopen", lambda *_, **__: answers.pop(0))
    monkeypatch.setattr("time.sleep", lambda _: None)
    fetch, expected = module(name, monkeypatch).fetch, hashlib.sha256(b"data").hexdigest()
    assert fetch("https://x", expected) == b"data"
    with pytest.raises(ValueError, match="its sha256 is") as refused:
        fetch("https://x", expected)
    assert len(answers) == 1
    url = "https://github.com/etcd-io/etcd/releases/download/v3.6.17/etcd-v3.6.17-linux-arm64.tar.gz"
    event = sentence(f"etcd-1 could not install etcd: {url}: {refused.value}")
    other = hashlib.sha256(b"other").hexdigest()
    assert event.endswith(f": its sha256 is {other[:16]}..., wanted {expected[:16]}...")


def packed(**files: str) -> bytes:
    packed_bytes = io.BytesIO()
    with tarfile.open(fileobj=packed_bytes, mode="w:gz") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name.replace("__", "/"))
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content.encode()))
    return packed_bytes.getvalue()


def test_only_etcd_s_programs_are_taken_out_of_an_archive(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    works = "#!/bin/sh\n"
    installer, called = module("install_etcd", monkeypatch), tmp_path / "bin"
    tool = tmp_path / "tool.sh"
    tool.write_text(program("tool.sh"))
    installer.FOLDER, installer.CALLED, installer.TOOL = str(tmp_path / "lib"), str(called), str(tool)
    installer.unpack(
        packed(v__etcd=works, v__etcdctl=works, v__README="x", v__x__etcdutl=works, sh="x"),
        str(tmp_path / "lib"),
    )
    assert sorted(path.name for path in (tmp_path / "lib").iterdir()) == ["etcd", "etcdctl"]
    assert (tmp_path / "lib/etcd").stat().st_mode & 0o777 == 0o755
    assert not called.exists()  # the check of a snapshot unpacks etcd, too, where there is no tool
    installer.call_by_tool()
    assert (called / "etcd").read_text() == program("tool.sh")


@pytest.mark.parametrize(
    "archive",
    [
        packed(v__etcdctl="#!/bin/sh\n"),  # no etcd in it
        packed(v__etcd="#!/bin/sh\n"),
        packed(v__etcd="x", v__etcdctl="\x7fELF of another architecture"),
        b"no archive",
    ],
)
def test_an_archive_that_brings_no_etcd_for_this_machine_is_an_error(
    archive: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    installer = module("install_etcd", monkeypatch)
    with pytest.raises((OSError, tarfile.TarError)):
        installer.unpack(archive, str(tmp_path))


# --- a short document that downloads the long one ---


def test_the_short_document_carries_the_handler_and_the_order_for_it() -> None:
    (handler_kind, handler), (order_kind, order) = parts(fetching("https://b/x?a=1&b=%40", "5" * 64))
    assert (handler_kind, order_kind) == ("text/part-handler", "text/x-etcd-resize")
    assert json.loads(order) == {"url": "https://b/x?a=1&b=%40", "sha256": "5" * 64}
    assert f'return ["{order_kind}"]'.encode() in handler
    assert b"# ruff" not in handler
    assert b"etcd_resize" not in handler


# --- the user's own document ---


@pytest.mark.parametrize(
    "base",
    [
        b"#!/bin/sh\necho hello\n",
        b"#!/bin/sh\r\necho h\xc3\xa9\r\n\x0b\x1b[0m",
        b"#cloud-boothook\n#!/bin/sh\necho early",
        b'#cloud-config\r\nmotd: "\xe6\x97\xa5\xe6\x9c\xac"\r\n',
        b"#Cloud-Config\npackages: &tools [jq]  # mine\npackages: *tools\n",
        b"#cloud-config\npackages:\nhostname: a\n",
        b"#cloud-config\ncloud_final_modules: []\n",
        b"#include\nhttps://example.com/x\n",
        b"## template: jinja\n#cloud-config\nhostname: {{ v1.region }}\n",
    ],
)
def test_a_document_is_kept_byte_for_byte_and_the_stack_s_part_comes_after_it(base: bytes) -> None:
    assert parts(render(SPEC, base)) == [("text/plain", base), ("text/cloud-boothook", render(SPEC, b""))]


@given(text=st.text(st.characters(codec="utf-8"), max_size=60))
@example(text="\r")
@example(text="\n--etcd-resize\nFrom x\n.\n")
def test_whatever_a_script_says_is_kept(text: str) -> None:
    base = f"#!/bin/sh\n{text}".encode()
    assert parts(render(SPEC, base))[0] == ("text/plain", base)


MULTIPART = """\
Content-Type: multipart/mixed; boundary="b"
MIME-Version: 1.0

--b
Content-Type: text/cloud-config
Merge-Type: list(append)

{}
--b
Content-Type: text/x-shellscript

#!/bin/sh
echo 日本
--b--
"""


def test_a_multi_part_document_is_one_part_and_keeps_its_headers() -> None:
    base = MULTIPART.format("packages: [jq]").encode()
    document = render(SPEC, base)
    assert base in document
    assert [kind for kind, _ in parts(document)] == [
        "text/cloud-config",
        "text/x-shellscript",
        "text/cloud-boothook",
    ]


REFUSED = {
    "#cloud-config\n- a\n": "must be a mapping of keys",
    "#cloud-config\na: [\n": "is not valid YAML at line",
    "#cloud-config\na:\n\t- b\n": "is not valid YAML at line 3",
    MULTIPART.format("a: ["): "is not valid YAML at line",
    '{"ignition": {"version": "3.4.0"}}': "is Ignition JSON: set Dialect=ignition",
    "variant: flatcar\nversion: 1.0.0\n": "is Butane: let butane",
    "Content-Type: text/plain\n\nhello\n": "cloud-init would ignore it",
    "hello\n": "begins with 'hello', and cloud-init would ignore it: begin with #cloud-config or #!",
}


@pytest.mark.parametrize(("base", "message"), REFUSED.items())
def test_what_no_instance_could_report_is_refused_in_one_sentence(base: str, message: str) -> None:
    with pytest.raises(InvalidRequest, match=message) as refused:
        render(SPEC, base.encode())
    assert len(str(refused.value)) < REASON_LIMIT


def test_the_user_data_of_a_member_is_named_as_that() -> None:
    """EC2 shows it for each instance, so users may copy it."""
    for shown in (render(SPEC, b""), render(SPEC, b"#!/bin/sh\n"), fetching("https://b/x", "5" * 64)):
        with pytest.raises(InvalidRequest, match="is the UserData of an instance that a stack made"):
            render(SPEC, shown)


def test_a_script_may_name_the_stack_s_units() -> None:
    base = b"#!/bin/sh\nsystemctl status etcd-talk.socket etcd-prepare\n"
    assert parts(render(SPEC, base))[0][1] == base


def test_a_comment_about_etcd_is_no_setting() -> None:
    assert (
        configuring(b"#cloud-config\n# etcd-server\npackages: [jq]\n") == b"#cloud-config\npackages: [jq]\n"
    )


def test_the_package_is_installed_in_the_version_that_the_user_wants() -> None:
    base = b"#cloud-config\npackages: [jq, etcd-server=3.5.16-4, etcd-client]\n"
    assert "install --yes etcd-server=3.5.16-4 etcd-client &&" in parts(render(SPEC, base))[-1][1].decode()
