"""Serve the few calls of S3 that the snapshot benchmark needs, over HTTPS.

The playground's S3 keeps several copies of an object in memory, so it cannot accept a snapshot of 8 GiB. This server
counts the uploaded bytes and discards them.
"""

from __future__ import annotations

import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

READ_BYTES = 1024 * 1024
KEYS_PER_PAGE = 1000
LISTING_ENTRY = (
    "<Contents><Key>{prefix}20260101T000000Z-r{number}-etcd-1.db</Key>"
    "<LastModified>2026-01-01T00:00:00.000Z</LastModified><ETag>&quot;{number:032x}-3&quot;</ETag>"
    "<ChecksumAlgorithm>CRC32</ChecksumAlgorithm><ChecksumType>COMPOSITE</ChecksumType>"
    "<Size>20000000</Size><StorageClass>STANDARD</StorageClass></Contents>"
)


class S3Stub(ThreadingHTTPServer):
    """A server that records the size of each uploaded part, and lists ``snapshot_count`` made-up snapshots."""

    def __init__(self, address: str) -> None:
        super().__init__((address, 0), _RequestHandler)
        self.url = f"https://{address}:{self.server_port}"
        self.part_sizes: list[int] = []
        self.snapshot_count = 0


@contextmanager
def run_s3_stub(address: str, certificate: Path, key: Path) -> Iterator[S3Stub]:
    """Run the server on a free port of this loopback address during the ``with`` block."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    with S3Stub(address) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, name="s3-stub").start()
        try:
            yield server
        finally:
            server.shutdown()


class _RequestHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: S3Stub

    def do_PUT(self) -> None:
        """Accept an object or a part."""
        size = self._discard_body()
        self.server.part_sizes.append(int(self.headers.get("X-Amz-Decoded-Content-Length", size)))
        self._send_document("")

    def do_POST(self) -> None:
        """Begin or complete a multipart upload."""
        self._discard_body()
        self._send_document("<Result><UploadId>1</UploadId></Result>")

    def do_GET(self) -> None:
        """List one page of the snapshots."""
        query = dict(parse_qsl(urlsplit(self.path).query))
        first = int(query.get("continuation-token", 0))
        end = min(first + KEYS_PER_PAGE, self.server.snapshot_count)
        page = "".join(
            LISTING_ENTRY.format(prefix=query["prefix"], number=number) for number in range(first, end)
        )
        if end < self.server.snapshot_count:
            page += f"<IsTruncated>true</IsTruncated><NextContinuationToken>{end}</NextContinuationToken>"
        self._send_document(f"<ListBucketResult><EncodingType>url</EncodingType>{page}</ListBucketResult>")

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """Omit the log line of each request."""

    def _discard_body(self) -> int:
        """Read the body of the request, and return its size."""
        if self.headers.get("Transfer-Encoding") != "chunked":
            return self._discard_bytes(int(self.headers.get("Content-Length", 0)))
        size = 0
        while chunk_size := int(self.rfile.readline(), 16):
            size += self._discard_bytes(chunk_size)
            self.rfile.readline()
        self.rfile.readline()
        return size

    def _discard_bytes(self, count: int) -> int:
        return sum(
            len(self.rfile.read(min(READ_BYTES, count - offset))) for offset in range(0, count, READ_BYTES)
        )

    def _send_document(self, document: str) -> None:
        self.send_response(HTTPStatus.OK)
        self.send_header("ETag", '"etag"')
        self.send_header("Content-Length", str(len(document)))
        self.end_headers()
        self.wfile.write(document.encode())
