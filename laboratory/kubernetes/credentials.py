"""Creates the CA, certificate, administrator token and kubeconfigs of a test API server."""

import base64
import json
import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from cilia.contracts.principals import Principal, Role
from cilia.runtime.pki.authority import issue, make_authority

NAMES: Final = ("kubernetes", "kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local")


@dataclass(frozen=True, slots=True)
class Credentials:
    """Directory with an authority, the server's certificate, and the administrator's token."""

    directory: Path

    @property
    def authority(self) -> Path:
        """Certificate that clients trust."""
        return self.directory / "ca.crt"

    @property
    def signing_key(self) -> Path:
        """Key that signs the tokens of service accounts."""
        return self.directory / "ca.key"

    @property
    def admin_token(self) -> str:
        """Bearer token that may do everything."""
        return (self.directory / "tokens.csv").read_text().partition(",")[0]

    @property
    def server_options(self) -> dict[str, object]:
        """Options of kube-apiserver that name the files."""
        return {
            "tls-cert-file": self.directory / "server.crt",
            "tls-private-key-file": self.directory / "server.key",
            "token-auth-file": self.directory / "tokens.csv",
            "service-account-key-file": self.authority,
            "service-account-signing-key-file": self.signing_key,
            "service-account-issuer": f"https://{NAMES[-1]}",
        }

    def create(self, addresses: Sequence[str]) -> None:
        """Make the files, for a server that is reached at some addresses."""
        now = datetime.now(UTC)
        authority = make_authority("kubernetes", now)
        server = issue(authority, Principal(Role.ETCD), [*addresses, *NAMES], now)  # any role that serves
        self.directory.mkdir(mode=0o700, parents=True)
        for name, issued in (("ca", authority), ("server", server)):
            (self.directory / f"{name}.crt").write_bytes(issued.certificate)
            (self.directory / f"{name}.key").write_bytes(issued.key)
        (self.directory / "tokens.csv").write_text(f"{secrets.token_hex()},admin,admin,system:masters\n")

    def write_kubeconfig(self, name: str, url: str, token: str) -> Path:
        """Write a kubeconfig that needs no other file, and return its path."""
        trusted = base64.b64encode(self.authority.read_bytes()).decode()
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "laboratory", "cluster": {"server": url, "certificate-authority-data": trusted}}],
            "users": [{"name": name, "user": {"token": token}}],
            "contexts": [{"name": name, "context": {"cluster": "laboratory", "user": name}}],
            "current-context": name,
        }
        path = self.kubeconfig(name)
        path.touch(mode=0o600)
        path.write_text(json.dumps(config))
        return path

    def kubeconfig(self, name: str) -> Path:
        """Return the path of a client's kubeconfig."""
        return self.directory / f"{name}.kubeconfig"
