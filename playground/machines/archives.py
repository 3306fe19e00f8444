"""Build etcd release archives from the binaries on the host, and serve them at GitHub's URLs.

As on AWS, a machine downloads etcd from https://github.com/etcd-io/etcd/releases/download/… and verifies the
archive's SHA-256 checksum. These archives have different checksums than the official ones, so the stack receives
the checksum as part of its EtcdVersion parameter.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import gzip
import hashlib
import http.server
import io
import os
import platform
import re
import socket
import ssl
import tarfile
import tempfile
import threading
from collections.abc import Awaitable, Callable, Mapping
from http import HTTPStatus
from pathlib import Path
from typing import IO, Any

from playground.host import tools
from playground.machines import images

GITHUB_HOST = "github.com"
HTTPS_PORT = 443
ARCHIVED_PROGRAMS = ("etcd", "etcdctl", "etcdutl")
ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine())
"""The host's CPU architecture, spelled as in the names of the archives."""
DOWNLOAD_PATH_PREFIX = "/etcd-io/etcd/releases/download/"
DOWNLOAD_PATH_PATTERN = re.compile(
    rf"{DOWNLOAD_PATH_PREFIX}v(?P<version>[\d.]+)/(?:(?P<sums>SHA256SUMS)|etcd-v(?P=version)-linux-(?:arm64|amd64)\.tar\.gz)"
)


@functools.cache
def format_version_with_archive_checksum(program: Path, version: str) -> str:
    """Return the value `VERSION#sha256=CHECKSUM` for the stack parameter EtcdVersion.

    The checksum belongs to the release archive that contains the etcd binary `program`. That archive is built first
    if it is not cached.
    """
    return f"{version}#sha256={hashlib.sha256(build_archive(program, version).read_bytes()).hexdigest()}"


@functools.cache
def build_archive(program: Path, version: str) -> Path:
    """Pack etcd, etcdctl and etcdutl into an archive like that of an etcd release, and return its path.

    `program` is the etcd binary. etcdctl and etcdutl are taken from its directory if they exist. The archive is
    built once, and then kept in the user's cache directory.
    """
    binaries = {
        name: path.read_bytes() for name in ARCHIVED_PROGRAMS if (path := program.with_name(name)).exists()
    }
    digest = hashlib.sha256(b"".join(binaries.values())).hexdigest()
    cached_archive = tools.CACHE_DIR / f"archives/{version}-{ARCHITECTURE}-{digest[:16]}.tar.gz"
    if not cached_archive.exists():
        cached_archive.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.NamedTemporaryFile(dir=cached_archive.parent) as temporary_file:
            _write_archive(temporary_file, binaries, version)
            temporary_file.flush()
            # Keep the first archive: a stack may use its checksum.
            with contextlib.suppress(FileExistsError):
                os.link(temporary_file.name, cached_archive)
    return cached_archive


def _write_archive(output: IO[bytes], programs: Mapping[str, bytes], version: str) -> None:
    """Write the programs as a reproducible tar.gz archive with the layout of an etcd release."""
    with (
        gzip.GzipFile(filename="", mode="wb", compresslevel=1, fileobj=output, mtime=0) as file,
        tarfile.open(fileobj=file, mode="w") as archive,
    ):
        for name, content in programs.items():
            entry = tarfile.TarInfo(f"etcd-v{version}-linux-{ARCHITECTURE}/{name}")
            entry.size, entry.mode = len(content), 0o755
            archive.addfile(entry, io.BytesIO(content))


def get_release_file(path: str, programs: Mapping[str, Path]) -> bytes | None:
    """Return the etcd release archive or the SHA256SUMS file that a GitHub download path refers to.

    `programs` maps the available versions to their etcd binaries. Return None for any other path or version. The
    archives of both architectures have the host's programs, because those are what every machine runs.
    """
    match = DOWNLOAD_PATH_PATTERN.fullmatch(path)
    if match is None or match["version"] not in programs:
        return None
    version = match["version"]
    if match["sums"]:
        checksum = format_version_with_archive_checksum(programs[version], version).partition("=")[2]
        return "".join(
            f"{checksum}  etcd-v{version}-linux-{name}.tar.gz\n" for name in images.ARCHITECTURES
        ).encode()
    return build_archive(programs[version], version).read_bytes()


class ArchiveMiddleware:
    """ASGI middleware that serves GitHub's download URLs for these etcd versions.

    It serves the Lambda functions, which send their requests to the local AWS instead of the internet
    (INTERNET_ON_LOOPBACK). The optional ``control_file`` names an additional version to publish, and the installed
    version whose binaries go into its archive.
    """

    def __init__(
        self, app: Callable[..., Awaitable[None]], programs: Mapping[str, Path], control_file: Path
    ) -> None:
        self._app, self._programs, self._control_file = app, programs, control_file

    def _get_release_file(self, path: str) -> bytes | None:
        """Return the content of the etcd release archive or SHA256SUMS at a URL path, or None if there is none.

        A test can publish one more etcd version through the control file.
        """
        extra_version, installed_version = (
            self._control_file.read_text().split() if self._control_file.exists() else ("", "")
        )
        return get_release_file(
            path,
            {**self._programs, extra_version: self._programs[installed_version]}
            if extra_version
            else self._programs,
        )

    async def __call__(self, scope: dict[str, Any], receive: Any, send: Any) -> None:
        """Serve a request for a release file, and pass any other request to the wrapped application."""
        path = scope.get("path", "")
        if not path.startswith(DOWNLOAD_PATH_PREFIX):
            await self._app(scope, receive, send)
            return
        body = await asyncio.to_thread(self._get_release_file, path)
        status = HTTPStatus.NOT_FOUND if body is None else HTTPStatus.OK
        length = (b"content-length", str(len(body or b"")).encode())
        await send({"type": "http.response.start", "status": status, "headers": [length]})
        await send({"type": "http.response.body", "body": body or b""})


def start_download_server(
    listener: socket.socket, programs: Mapping[str, Path], certificate: str, key: str
) -> None:
    """Start an HTTPS server that stands in for github.com, so that machines can download etcd releases.

    The server runs in a background thread until this process exits.
    """

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if (body := get_release_file(self.path, programs)) is None:
                self.send_error(HTTPStatus.NOT_FOUND)
                return
            self.send_response(HTTPStatus.OK)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    server = http.server.ThreadingHTTPServer(listener.getsockname(), Handler, bind_and_activate=False)
    # This socket belongs to the host's network namespace, not to the machines'.
    server.socket.close()
    server.socket = context.wrap_socket(listener, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, daemon=True, name="archives").start()
