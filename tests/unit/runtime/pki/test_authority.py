"""Tests the names, permitted uses and lifetimes of the certificates that Cilia's CA issues."""

import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from cilia.contracts.principals import Principal, Role, read_principal
from cilia.runtime.pki.authority import (
    CA_LIFETIME,
    LIFETIME,
    IssuedCert,
    expiry,
    issue,
    make_authority,
    read_certificate,
)

NOW = datetime(2026, 5, 1, tzinfo=UTC)
AUTHORITY = make_authority("test", NOW)


def judged(directory: Path, authority: IssuedCert, certificate: IssuedCert, purpose: str) -> bool:
    """Ask OpenSSL, by the strict rules of RFC 5280."""
    files = [directory / "ca.pem", directory / "one.pem"]
    for file, issued in zip(files, (authority, certificate), strict=True):
        file.write_bytes(issued.certificate)
    at = str(int((NOW + timedelta(days=1)).timestamp()))
    command = ["openssl", "verify", "-x509_strict", "-attime", at, "-purpose", purpose, "-CAfile", *map(str, files)]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def test_server_and_client_certificates_are_not_interchangeable(tmp_path: Path) -> None:
    server = issue(AUTHORITY, Principal(Role.NATS), ("127.0.0.1", "nats"), NOW)
    client = issue(AUTHORITY, read_principal("agent.n1"), (), NOW)
    assert judged(tmp_path, AUTHORITY, server, "sslserver")
    assert not judged(tmp_path, AUTHORITY, server, "sslclient")
    assert judged(tmp_path, AUTHORITY, client, "sslclient")
    assert not judged(tmp_path, AUTHORITY, client, "sslserver")
    assert not judged(tmp_path, make_authority("test", NOW), client, "sslclient")


def test_issued_certificate_has_holder_name_and_expires_no_later_than_ca() -> None:
    holder = read_certificate(issue(AUTHORITY, Principal(Role.ETCD), ("::1", "etcd"), NOW).certificate)
    assert (holder.principal, holder.hosts, holder.expires) == (Principal(Role.ETCD), ("::1", "etcd"), NOW + LIFETIME)
    late = issue(AUTHORITY, Principal(Role.IPAM), (), NOW + CA_LIFETIME - timedelta(days=3))
    assert expiry(late.certificate) == expiry(AUTHORITY.certificate)


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("root", "there is no role 'root'"),
        ("agent", "the role needs a name: agent.NAME"),
        ("policy.a", "'policy' takes no name"),
        ("agent.n1.n2", "'n1.n2' is not a valid name"),
        ("agent.*", r"'\*' is not a valid name"),
        ("agent.n1,CN=policy", "is not a valid name"),
        ("admin.kubernetes", "it is reserved for objects imported from Kubernetes"),
        ("admin.", "'' is not a valid name"),
        ("agent." + "n" * 60, "the name has 66 characters; a certificate name allows at most 64"),
    ],
)
def test_invalid_certificate_principal_name_is_rejected(name: str, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        read_principal(name)
