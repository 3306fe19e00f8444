"""Create CAs with the constraints that companies give them, and list which of these a cluster can use."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import NamedTuple

from etcd_resize.certificates.pki import CaKeyPair


class CompanyCa(NamedTuple):
    """An intermediate CA and its root, each with one extension in OpenSSL's syntax."""

    extension: str = ""
    refusal: str = ""
    """A part of the reason why the cluster ``etcd`` with two members cannot use the CA, or empty if it can."""
    root_extension: str = ""

    def create(self, folder: Path) -> CaKeyPair:
        """Return the certificates of both CAs, and the key of the intermediate one."""
        (folder / "openssl.cnf").write_text(
            "[req]\ndistinguished_name=company\n[company]\nO=Example\n"
            f"[Root]\nbasicConstraints=critical,CA:TRUE\n{self.root_extension}\n"
            f"[Team]\nbasicConstraints=critical,CA:TRUE\n{self.extension}\n"
        )
        for name, issuer_options in (("Root", ""), ("Team", "-CA Root.pem -CAkey Root.key")):
            command = (
                "openssl req -x509 -config openssl.cnf -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -days 3650"
                f" -subj /CN={name} -extensions {name} -keyout {name}.key -out {name}.pem {issuer_options}"
            )
            subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
        certificates = (folder / "Team.pem").read_text() + (folder / "Root.pem").read_text()
        return CaKeyPair(certificates, (folder / "Team.key").read_text())


def create_self_signed_certificate(
    folder: Path, subject: str, options: str, string_mask: str = "utf8only"
) -> tuple[str, str]:
    """Return a certificate and its key from ``openssl req``. By default, the key is on the curve P-256."""
    (folder / "openssl.cnf").write_text(
        f"[req]\ndistinguished_name=name\nstring_mask={string_mask}\n[name]\n"
    )
    key = "" if "-newkey" in options else "-newkey ec -pkeyopt ec_paramgen_curve:P-256"
    command = f"openssl req -x509 -config openssl.cnf -nodes -utf8 -subj {subject} -keyout key -out pem {key} {options}"
    subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
    return (folder / "pem").read_text(), (folder / "key").read_text()


def permit_domains(*domains: str) -> str:
    """Return the extension that permits only the DNS names in these domains."""
    return "nameConstraints=critical," + ",".join(f"permitted;DNS:{domain}" for domain in domains)


COMPANY_CAS = {
    "one domain": CompanyCa(permit_domains("internal"), "only DNS names in internal, and not etcd-1, etcd,"),
    "all names": CompanyCa(permit_domains(".internal", "ETCD", "etcd-1", "etcd-2", "localhost")),
    "only the first member": CompanyCa(
        permit_domains("internal", "etcd", "etcd-1", "localhost"), "not etcd-2"
    ),
    "excluded name": CompanyCa("nameConstraints=excluded;DNS:localhost", "exclude DNS:localhost"),
    "excluded subdomains": CompanyCa("nameConstraints=critical,excluded;DNS:.localhost"),
    "excluded part of a label": CompanyCa("nameConstraints=critical,excluded;DNS:host"),
    "e-mail addresses": CompanyCa("nameConstraints=critical,permitted;email:example.com"),
    "subjects": CompanyCa("nameConstraints=permitted;dirName:company", "only subjects under O=Example"),
    "permitted network": CompanyCa("nameConstraints=permitted;IP:127.0.0.0/255.0.0.0", "127.0.0.0/8"),
    "excluded network": CompanyCa("nameConstraints=excluded;IP:192.0.2.0/255.255.255.0", "192.0.2.0/24"),
    "servers": CompanyCa("extendedKeyUsage=serverAuth", "lacks clientAuth"),
    "clients": CompanyCa("extendedKeyUsage=clientAuth", "lacks serverAuth"),
    "servers and clients": CompanyCa("extendedKeyUsage=serverAuth,clientAuth"),
    "any usage": CompanyCa("extendedKeyUsage=anyExtendedKeyUsage"),
    "revocation lists": CompanyCa("keyUsage=critical,cRLSign", "lacks keyCertSign"),
    "certificates": CompanyCa("keyUsage=critical,keyCertSign"),
    "root for one domain": CompanyCa(
        refusal="in CN=Root, the name", root_extension=permit_domains("internal")
    ),
    "root for servers": CompanyCa(root_extension="extendedKeyUsage=serverAuth"),
}
