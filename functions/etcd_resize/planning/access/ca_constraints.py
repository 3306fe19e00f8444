"""Decide whether the constraints of a user's CA rule out the members' certificates.

Only a certain failure counts. The rules are those of RFC 5280, sections 4.2.1.3, 4.2.1.10 and 4.2.1.12, as far as
OpenSSL in the agent, gRPC in the functions, or etcd itself enforces them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from etcd_resize.model.formats.text import format_name


@dataclass(frozen=True)
class CaConstraints:
    """The limits that one CA certificate imposes. An empty tuple imposes none."""

    subject: str
    may_sign_certificates: bool
    missing_extended_usages: tuple[str, ...]
    """Which of ``serverAuth`` and ``clientAuth`` the certificate does not allow."""
    permitted_domains: tuple[str, ...]
    excluded_domains: tuple[str, ...]
    permitted_subjects: tuple[str, ...]
    """The distinguished names with one of which each subject must begin, in the format of RFC 4514."""
    networks: tuple[str, ...]
    """The ranges of IP addresses that are permitted or excluded."""


def find_constraint_violation(
    chain: Sequence[Sequence[CaConstraints]], dns_names: Sequence[str], common_name: str
) -> str:
    """Return why certificates with these names would be rejected, or an empty string if no reason is known.

    ``chain`` begins with the signing CA, and has all certificates of each CA. A verifier can choose any of these, so
    a CA is at fault only if all of them are. The usages of a higher CA do not matter, because the members trust the
    signing CA directly. gRPC does enforce the name constraints of a higher CA.
    """
    for position, alternatives in enumerate(chain):
        violations = [
            [
                *(_iter_usage_violations(constraints) if position == 0 else ()),
                *_iter_name_violations(constraints, dns_names, common_name),
            ]
            for constraints in alternatives
        ]
        if all(violations):
            return f"in {format_name(alternatives[0].subject)}, {'; '.join(violations[0])}"
    return ""


def _iter_usage_violations(constraints: CaConstraints) -> Iterator[str]:
    """Yield the usages that a signing CA lacks. Each member is both a server and a client of its peers."""
    if not constraints.may_sign_certificates:
        yield "the key usage lacks keyCertSign"
    if constraints.missing_extended_usages:
        yield f"the extended key usage lacks {' and '.join(constraints.missing_extended_usages)}"


def _iter_name_violations(
    constraints: CaConstraints, dns_names: Sequence[str], common_name: str
) -> Iterator[str]:
    """Yield the name constraints under which a member's certificate cannot be verified."""
    if permitted := constraints.permitted_domains:
        outside = [name for name in dns_names if not any(_is_in_domain(name, domain) for domain in permitted)]
        if outside:
            yield f"the name constraints permit only DNS names in {', '.join(permitted)}, and not {', '.join(outside)}"
    for domain in constraints.excluded_domains:
        if inside := [name for name in dns_names if _is_in_domain(name, domain)]:
            yield f"the name constraints exclude DNS:{domain}, which covers {', '.join(inside)}"

    subject = f"CN={common_name}"
    prefixes = constraints.permitted_subjects
    if prefixes and not any(prefix.lower() in {"", subject.lower()} for prefix in prefixes):
        yield f"the name constraints permit only subjects under {' or '.join(prefixes)}, and not {subject}"

    if constraints.networks:
        # BoringSSL rejects a certificate with an IP address under such a CA, even if the address is permitted.
        yield (
            f"the name constraints limit IP addresses ({', '.join(constraints.networks)}), which the functions' gRPC"
            " library does not support"
        )


def _is_in_domain(name: str, domain: str) -> bool:
    """Return whether a constraint covers a DNS name. With a leading dot, it covers only the subdomains."""
    name = name.lower()
    domain = domain.lower()
    return domain in {"", name} or name.endswith(f".{domain.removeprefix('.')}")
