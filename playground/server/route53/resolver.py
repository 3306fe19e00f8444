"""Serve the private hosted zones over UDP and TCP, at the second address of the VPC's network.

Queries for all other names are refused, so that the client falls back to its next name server.
"""

from __future__ import annotations

import socket
import socketserver
import struct
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

import dns.exception
import dns.message
import dns.name
import dns.rcode
import dns.rdatatype
import dns.rrset

from playground.server import limits
from playground.server.route53 import hosted_zones
from playground.server.route53.slow_dns import Answer, AnswerCache, Propagation

DNS_PORT = 53
MAX_UDP_RESPONSE_BYTES = 512
"""The maximum size of a response over UDP, unless the client allows more. The client retries over TCP for longer
responses."""
MAX_TCP_RESPONSE_BYTES = 65_535
RECEIVE_BUFFER_BYTES = 16 << 20
"""Room for the queries of a thousand clients that reconnect at once. Linux's default holds about 250 queries, and a
client waits five seconds for one that was dropped."""
SO_RCVBUFFORCE = 33
"""Linux's socket option with which root can exceed ``net.core.rmem_max``. Python has no constant for it."""


class Resolver:
    """A DNS server for the private hosted zones. `addresses` maps additional names to their IP addresses."""

    def __init__(self, addresses: Mapping[str, str], control_dir: Path, propagation: Propagation) -> None:
        self._control_dir = control_dir
        self._cache = AnswerCache(partial(hosted_zones.look_up, propagation), control_dir)
        self._addresses = {f"{name}.": address for name, address in addresses.items()}

    def start(self, address: str) -> None:
        """Start the UDP and TCP servers in threads that run until this process exits.

        Raise OSError if the port cannot be bound.
        """
        resolver = self

        class UdpHandler(socketserver.BaseRequestHandler):
            def handle(self) -> None:
                message, server = self.request
                if response := resolver.handle_query(message, is_udp=True):
                    server.sendto(response, self.client_address)

        class TcpHandler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                while length := self.rfile.read(2):
                    message = self.rfile.read(*struct.unpack("!H", length))
                    response = resolver.handle_query(message, is_udp=False)
                    self.wfile.write(struct.pack("!H", len(response)) + response)

        server_classes: tuple[Callable[..., socketserver.BaseServer], ...] = (_UdpServer, _TcpServer)
        servers = [
            server_class((address, DNS_PORT), handler)
            for server_class, handler in zip(server_classes, (UdpHandler, TcpHandler), strict=True)
        ]
        for server in servers:
            threading.Thread(target=server.serve_forever, daemon=True, name="resolver").start()

    def handle_query(self, message: bytes, *, is_udp: bool) -> bytes:
        """Answer a DNS query, and return empty bytes if the query is malformed.

        Both the query and the response are in DNS wire format.
        """
        try:
            query = dns.message.from_wire(message)
            response = dns.message.make_response(query, recursion_available=True)
        except dns.exception.DNSException:
            return b""
        for question in query.question:
            name, record_type = question.name.to_text().lower(), dns.rdatatype.to_text(question.rdtype)
            answer = self._look_up(name, record_type)
            if answer is None:
                response.set_rcode(dns.rcode.REFUSED)
            elif answer.values:
                response.answer.append(_build_rrset(question, answer))
            elif not answer.name_exists:
                response.set_rcode(dns.rcode.NXDOMAIN)
        size_limit = (query.payload or MAX_UDP_RESPONSE_BYTES) if is_udp else MAX_TCP_RESPONSE_BYTES
        return response.to_wire(max_size=size_limit, prefer_truncation=True)

    def _look_up(self, name: str, record_type: str) -> Answer | None:
        """Look up a name among the additional names and in the private hosted zones.

        Return None if this server is not responsible for the name. While a test simulates custom name servers with
        the file `company-dns`, all names in private zones are reported as missing.
        """
        if name in self._addresses:
            return Answer((self._addresses[name],) if record_type == "A" else (), ttl_seconds=60)
        answer = self._cache.look_up(name, record_type)
        if answer and limits.read_control_lines(self._control_dir, "company-dns"):
            return Answer((), ttl_seconds=0, name_exists=False)
        return answer


def _build_rrset(question: dns.rrset.RRset, answer: Answer) -> dns.rrset.RRset:
    """Build the record set for a response.

    As in Route 53, every name in a value is treated as fully qualified, with or without a trailing dot.
    """
    return dns.rrset.from_text_list(
        question.name,
        answer.ttl_seconds,
        question.rdclass,
        question.rdtype,
        [*answer.values],
        origin=dns.name.root,
        relativize=False,
    )


class _UdpServer(socketserver.ThreadingUDPServer):
    daemon_threads = True

    def server_bind(self) -> None:
        """Enlarge the receive buffer as far as this user may, and bind the socket."""
        for option in (socket.SO_RCVBUF, SO_RCVBUFFORCE):
            with suppress(PermissionError):
                self.socket.setsockopt(socket.SOL_SOCKET, option, RECEIVE_BUFFER_BYTES)
        super().server_bind()


class _TcpServer(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True
