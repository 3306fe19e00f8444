"""The VPC's name server, at the second address of its network. It answers from the private zones, over UDP and TCP.

It refuses all other names, so a client asks its next name server.
"""

from __future__ import annotations

import socketserver
import struct
import threading
from collections.abc import Callable, Mapping
from pathlib import Path

import dns.exception
import dns.message
import dns.name
import dns.rcode
import dns.rdatatype
import dns.rrset

from playground.server import limits, zones

PORT = 53
DATAGRAM_BYTES = 512
"""Maximum size of an answer over UDP, unless the client allows more. For a longer one, the client asks over TCP."""
STREAM_BYTES = 65_535


class Resolver:
    """Answers DNS queries. `known` has names outside the private zones, with their addresses."""

    def __init__(self, addresses: Mapping[str, str], control: Path) -> None:
        self._control = control
        self._addresses = {f"{name}.": address for name, address in addresses.items()}

    def serve(self, address: str) -> None:
        """Start threads that answer until this process ends. Raises OSError if the port cannot be used."""
        resolver = self

        class Datagram(socketserver.BaseRequestHandler):
            def handle(self) -> None:
                message, server = self.request
                if answer := resolver.answer(message, datagram=True):
                    server.sendto(answer, self.client_address)

        class Stream(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                while length := self.rfile.read(2):
                    message = self.rfile.read(*struct.unpack("!H", length))
                    answer = resolver.answer(message, datagram=False)
                    self.wfile.write(struct.pack("!H", len(answer)) + answer)

        kinds: tuple[Callable[..., socketserver.BaseServer], ...] = (_Udp, _Tcp)
        servers = [
            kind((address, PORT), handler) for kind, handler in zip(kinds, (Datagram, Stream), strict=True)
        ]
        for server in servers:
            threading.Thread(target=server.serve_forever, daemon=True, name="resolver").start()

    def answer(self, message: bytes, *, datagram: bool) -> bytes:
        """The answer to one message, empty if the message is not a valid query."""
        try:
            query = dns.message.from_wire(message)
            response = dns.message.make_response(query, recursion_available=True)
        except dns.exception.DNSException:
            return b""
        for question in query.question:
            name, kind = question.name.to_text().lower(), dns.rdatatype.to_text(question.rdtype)
            result = self._look_up(name, kind)
            if result is None:
                response.set_rcode(dns.rcode.REFUSED)
                continue
            records, is_there = result
            if records:
                response.answer.append(_rrset(question, records))
            elif not is_there:
                response.set_rcode(dns.rcode.NXDOMAIN)
        most = (query.payload or DATAGRAM_BYTES) if datagram else STREAM_BYTES
        return response.to_wire(max_size=most, prefer_truncation=True)

    def _look_up(self, name: str, kind: str) -> tuple[list[tuple[int, str]], bool] | None:
        if name in self._addresses:
            return ([(60, self._addresses[name])] if kind == "A" else []), True
        answer = zones.look_up(name, kind)
        return ([], False) if answer and limits.lines(self._control, "company-dns") else answer


def _rrset(question: dns.rrset.RRset, records: list[tuple[int, str]]) -> dns.rrset.RRset:
    """Like Route 53, treat every name in a value as fully qualified, with or without a dot at its end."""
    return dns.rrset.from_text_list(
        question.name,
        records[0][0],
        question.rdclass,
        question.rdtype,
        [value for _, value in records],
        origin=dns.name.root,
        relativize=False,
    )


class _Udp(socketserver.ThreadingUDPServer):
    daemon_threads = True


class _Tcp(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True
