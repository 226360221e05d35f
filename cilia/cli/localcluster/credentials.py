"""Creates a local cluster's certificates, and the etcd options that require them."""

from datetime import UTC, datetime
from pathlib import Path

from cilia.contracts.principals import Principal, Role
from cilia.runtime.net.tls import CA_FILE, CERTIFICATE, KEY
from cilia.runtime.pki.authority import ETCD_CLIENT
from cilia.runtime.pki.directory import CRL_FILE, PkiDirectory, read_principals


def make_credentials(path: Path, cluster: str, *names: str, hosts: tuple[str, ...] = ("127.0.0.1",)) -> PkiDirectory:
    """Issue the certificates that every cluster needs, and those of the named principals."""
    pki = PkiDirectory(path, cluster)
    pki.complete(read_principals(names), hosts, datetime.now(UTC))
    return pki


def etcd_options(pki: PkiDirectory) -> tuple[str, ...]:
    """Return the options that make etcd require a client certificate."""
    credentials = pki.of(Principal(Role.ETCD))
    return (
        "--client-cert-auth",
        f"--client-cert-allowed-hostname={ETCD_CLIENT}",
        "--enable-grpc-gateway=false",
        f"--trusted-ca-file={credentials / CA_FILE}",
        f"--client-crl-file={credentials / CRL_FILE}",
        f"--cert-file={credentials / CERTIFICATE}",
        f"--key-file={credentials / KEY}",
    )
