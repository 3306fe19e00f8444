"""Test the UserData for cloud-init, which combines the stack's part with the user's document.

``test_cloud_init_boothook.py`` runs the stack's part, and the integration tests run cloud-init itself.
"""

from __future__ import annotations

import email
import hashlib
import io
import json
import sys
import tarfile
from configparser import ConfigParser
from contextlib import nullcontext
from dataclasses import replace
from http.client import IncompleteRead
from pathlib import Path
from types import ModuleType
from typing import Any
from unittest.mock import MagicMock

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from etcd_resize.errors import InvalidRequest
from etcd_resize.instance import instance_files
from etcd_resize.instance.cloud_init import render, render_fetcher
from etcd_resize.instance.on_instance import read_program
from etcd_resize.instance.userdata import decode_user_data_and_strip_comments
from etcd_resize.model.aws.console import find_failure_line
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import MemberSpec, ReleaseArchive
from tests.support.fakes.builders.events import DEFAULT_TUNING_VARIABLES

SPEC = MemberSpec(Identity("etcd", "etcd-2", "10.0.0.2"), "etcd", settings=DEFAULT_TUNING_VARIABLES)
RELEASE = ReleaseArchive("https://mirror/etcd-v3.5.30-linux-{arch}.tar.gz", ("5" * 64, "6" * 64))


def parse_mime_parts(document: bytes) -> list[tuple[str, bytes]]:
    """Return the content type and payload of each part, as Python's standard library parses them."""
    message = email.message_from_bytes(document)
    payloads = [
        (part.get_content_type(), part.get_payload(decode=True))
        for part in message.walk()
        if not part.is_multipart()
    ]
    return [(kind, payload) for kind, payload in payloads if isinstance(payload, bytes)]


def test_an_image_is_refused() -> None:
    with pytest.raises(InvalidRequest, match="EtcdImage does not work with Dialect=cloud-init"):
        render(replace(SPEC, image="etcd@sha256:" + "0" * 64), b"")


# --- the programs that run on the instance ---


class FakeHttpResponse(io.BytesIO):
    """A fake of the response that ``urlopen`` returns."""


def load_instance_script(name: str, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Load a script of the UserData as a module, with mocks for cloud-init, which is not installed here."""
    for missing in ("cloudinit", "cloudinit.stages", "cloudinit.util"):
        monkeypatch.setitem(sys.modules, missing, MagicMock())
    loaded = ModuleType(name)
    exec(compile(read_program(f"{name}.py"), name, "exec"), loaded.__dict__)  # noqa: S102 - our own text
    return loaded


FOR_EACH_DOWNLOADER = pytest.mark.parametrize("name", ["install_etcd", "fetch_user_data"])


@FOR_EACH_DOWNLOADER
def test_a_download_is_tried_ten_times_five_seconds_apart_and_then_given_up(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    tried: list[str] = []
    slept: list[float] = []

    def refuse(url: str, timeout: float) -> FakeHttpResponse:
        tried.append(url)
        raise OSError("refused")

    monkeypatch.setattr("urllib.request.urlopen", refuse)
    monkeypatch.setattr("time.sleep", slept.append)
    with pytest.raises(OSError, match="refused"):
        load_instance_script(name, monkeypatch).fetch("https://x", "0" * 64)
    assert len(tried) == 10
    assert sum(slept) == 45


@FOR_EACH_DOWNLOADER
def test_truncated_download_is_retried_but_checksum_mismatch_is_not(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    class TruncatedResponse(FakeHttpResponse):
        def read(self, *_: Any) -> bytes:
            raise IncompleteRead(b"da")

    answers: list[FakeHttpResponse] = [
        TruncatedResponse(),
        FakeHttpResponse(b"data"),
        FakeHttpResponse(b"other"),
        FakeHttpResponse(b"data"),
    ]
    monkeypatch.setattr("urllib.request.urlopen", lambda *_, **__: answers.pop(0))
    monkeypatch.setattr("time.sleep", lambda _: None)
    fetch, expected = load_instance_script(name, monkeypatch).fetch, hashlib.sha256(b"data").hexdigest()
    assert fetch("https://x", expected) == b"data"
    with pytest.raises(ValueError, match="its sha256 is") as refused:
        fetch("https://x", expected)
    assert len(answers) == 1
    other = hashlib.sha256(b"other").hexdigest()
    assert str(refused.value).endswith(f"its sha256 is {other[:16]}..., wanted {expected[:16]}...")


@pytest.mark.parametrize(("outage_seconds", "succeeds"), [(840, True), (1000, False)])
def test_user_data_is_downloaded_for_as_long_as_the_stack_can_wait(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, outage_seconds: int, *, succeeds: bool
) -> None:
    slept: list[float] = []

    def respond(*_: object, **__: object) -> FakeHttpResponse:
        if sum(slept) < outage_seconds:
            raise OSError("refused")
        return FakeHttpResponse(b"data")

    monkeypatch.setattr("urllib.request.urlopen", respond)
    monkeypatch.setattr("time.sleep", slept.append)
    download = load_instance_script("fetch_user_data", monkeypatch).download
    with nullcontext() if succeeds else pytest.raises(OSError, match="refused"):
        assert download("https://x", hashlib.sha256(b"data").hexdigest()) == b"data"
    assert find_failure_line(caplog.text) == "etcd-resize: cannot download the UserData yet: refused"


def build_archive(**files: str) -> bytes:
    packed_bytes = io.BytesIO()
    with tarfile.open(fileobj=packed_bytes, mode="w:gz") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name.replace("__", "/"))
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content.encode()))
    return packed_bytes.getvalue()


def test_only_etcd_binaries_are_extracted_from_archive(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    works = "#!/bin/sh\n"
    installer, called = load_instance_script("install_etcd", monkeypatch), tmp_path / "bin"
    tool = tmp_path / "tool.sh"
    tool.write_text(read_program("tool.sh"))
    installer.FOLDER, installer.CALLED, installer.TOOL = str(tmp_path / "lib"), str(called), str(tool)
    installer.unpack(
        build_archive(v__etcd=works, v__etcdctl=works, v__README="x", v__x__etcdutl=works, sh="x"),
        str(tmp_path / "lib"),
    )
    assert sorted(path.name for path in (tmp_path / "lib").iterdir()) == ["etcd", "etcdctl"]
    assert (tmp_path / "lib/etcd").stat().st_mode & 0o777 == 0o755
    # The snapshot check also unpacks etcd, in an environment without the wrapper script.
    assert not called.exists()
    installer.call_by_tool()
    assert (called / "etcd").read_text() == read_program("tool.sh")


@pytest.mark.parametrize(
    "archive",
    [
        build_archive(v__etcdctl="#!/bin/sh\n"),  # no etcd in it
        build_archive(v__etcd="#!/bin/sh\n"),
        build_archive(v__etcd="x", v__etcdctl="\x7fELF of another architecture"),
        b"no archive",
    ],
)
def test_archive_without_runnable_etcd_is_error(
    archive: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    installer = load_instance_script("install_etcd", monkeypatch)
    with pytest.raises((OSError, tarfile.TarError)):
        installer.unpack(archive, str(tmp_path))


# --- a short document that downloads the long one ---


def test_download_stub_contains_part_handler_and_its_input() -> None:
    (handler_kind, handler), (order_kind, order) = parse_mime_parts(
        render_fetcher("https://b/x?a=1&b=%40", "5" * 64)
    )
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
def test_user_document_is_unchanged_and_precedes_stack_part(base: bytes) -> None:
    assert parse_mime_parts(render(SPEC, base)) == [
        ("text/plain", base),
        ("text/cloud-boothook", render(SPEC, b"")),
    ]


@given(text=st.text(st.characters(codec="utf-8"), max_size=60))
@example(text="\r")
@example(text="\n--etcd-resize\nFrom x\n.\n")
def test_any_script_is_preserved(text: str) -> None:
    base = f"#!/bin/sh\n{text}".encode()
    assert parse_mime_parts(render(SPEC, base))[0] == ("text/plain", base)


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
    assert [kind for kind, _ in parse_mime_parts(document)] == [
        "text/cloud-config",
        "text/x-shellscript",
        "text/cloud-boothook",
    ]


INVALID_DOCUMENTS = {
    "#cloud-config\n- a\n": "must be a mapping of keys",
    "#cloud-config\na: [\n": "is not valid YAML at line",
    "#cloud-config\na:\n\t- b\n": "is not valid YAML at line 3",
    MULTIPART.format("a: ["): "is not valid YAML at line",
    '{"ignition": {"version": "3.4.0"}}': "is Ignition JSON: set Dialect=ignition",
    "variant: flatcar\nversion: 1.0.0\n": "is Butane: translate it with butane",
    "Content-Type: text/plain\n\nhello\n": "cloud-init would ignore it",
    "hello\n": "begins with 'hello', and cloud-init would ignore it: begin with #cloud-config or #!",
}


@pytest.mark.parametrize(("base", "message"), INVALID_DOCUMENTS.items())
def test_errors_that_instance_could_not_report_are_refused_with_short_message(
    base: str, message: str
) -> None:
    with pytest.raises(InvalidRequest, match=message):
        render(SPEC, base.encode())


def test_generated_user_data_is_refused_as_base_user_data() -> None:
    """EC2 shows the generated UserData of each instance, so users may copy it."""
    for shown in (render(SPEC, b""), render(SPEC, b"#!/bin/sh\n"), render_fetcher("https://b/x", "5" * 64)):
        with pytest.raises(InvalidRequest, match="is the UserData of an instance that a stack made"):
            render(SPEC, shown)


def test_a_script_may_name_the_stack_s_units() -> None:
    base = b"#!/bin/sh\nsystemctl status etcd-talk.socket etcd-prepare\n"
    assert parse_mime_parts(render(SPEC, base))[0][1] == base


def test_comment_about_etcd_is_not_treated_as_setting() -> None:
    assert (
        decode_user_data_and_strip_comments(b"#cloud-config\n# etcd-server\npackages: [jq]\n")
        == b"#cloud-config\npackages: [jq]\n"
    )


def test_the_package_is_installed_in_the_version_that_the_user_wants() -> None:
    base = b"#cloud-config\npackages: [jq, etcd-server=3.5.16-4, etcd-client]\n"
    assert (
        "install --yes etcd-server=3.5.16-4 etcd-client &&"
        in parse_mime_parts(render(SPEC, base))[-1][1].decode()
    )


def test_only_a_volume_with_a_write_ahead_log_starts_etcd_when_it_is_mounted() -> None:
    """An operator may be about to copy the member's data to an empty volume."""
    spec = MemberSpec(Identity("etcd", "etcd-2", "10.0.0.2"), "etcd")
    files = instance_files.build_agent_files_with_etcd_wrapper(
        spec, "etcd.service", {"ETCD_DATA_DIR": "/srv/etcd"}, "/usr/bin/etcd", "/opt/etcd"
    )
    unit = ConfigParser()
    unit.read_string(files[f"/etc/systemd/system/{instance_files.VOLUME_UNIT}.service"])
    assert unit["Unit"]["ConditionPathExists"] == "/srv/etcd/member/wal"
