"""A real kube-apiserver with an etcd of its own on 127.0.0.1, with RBAC and service accounts.

It is for tests, and runs without controllers. A deleted namespace is therefore never removed, and a
pod needs no service account.
"""

import json
import ssl
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any, Final

from laboratory.kubernetes.binaries import program
from laboratory.kubernetes.clients import Clients
from laboratory.kubernetes.credentials import Credentials
from laboratory.programs.servers import Server, free_port, start_etcd

SERVICE_CIDRS: Final = ("10.96.0.0/16", "fd00:96::/112")
AUDIT_POLICY: Final = {
    "apiVersion": "audit.k8s.io/v1",
    "kind": "Policy",
    "rules": [{"level": "None", "users": ["system:apiserver"]}, {"level": "Metadata"}],
    "omitStages": ["RequestReceived"],
}


def command_line(name: str, options: Mapping[str, object]) -> list[str]:
    """Return the command of one of Kubernetes' programs; options are named without dashes."""
    return [program(name), *(f"--{option}={value}" for option, value in options.items())]


def server_command(credentials: Credentials, options: Mapping[str, object]) -> list[str]:
    """Return the command of a kube-apiserver; ``options`` say where it and its etcd listen."""
    common = {
        "authorization-mode": "RBAC",
        "allow-privileged": "true",
        "service-cluster-ip-range": ",".join(SERVICE_CIDRS),
        "profiling": "false",
    }
    return command_line("kube-apiserver", {**common, **credentials.server_options, **options})


def is_ready(credentials: Credentials, host: str, port: int) -> bool:
    """Return True if an API server's /readyz reports ok."""
    trust = ssl.create_default_context(cafile=credentials.authority)
    connection = HTTPSConnection(host, port, timeout=5, context=trust)
    try:
        connection.request("GET", "/readyz", headers={"Authorization": f"Bearer {credentials.admin_token}"})
        return connection.getresponse().read() == b"ok"
    except (OSError, HTTPException):
        return False
    finally:
        connection.close()


class ApiServer(Clients):
    """A running API server, and its administrator's clients.

    ``process`` and ``etcd`` can be killed, frozen and started again.
    """

    def __init__(self, credentials: Credentials, process: Server, etcd: Server) -> None:
        self.credentials, self.process, self.etcd = credentials, process, etcd
        self.url = f"https://{process.address}"
        super().__init__(credentials.write_kubeconfig("admin", self.url, credentials.admin_token))

    def kubeconfig_for(self, namespace: str, account: str) -> Path:
        """Write a kubeconfig with a token of a service account that exists; return its path."""
        token = self.kubectl("create", "token", account, "-n", namespace, "--duration=24h").strip()
        return self.credentials.write_kubeconfig(f"{namespace}.{account}", self.url, token)

    def audit(self) -> list[dict[str, Any]]:
        """Return the events of the audit log: one for a request, and one more for a watch."""
        lines = (self.credentials.directory / "audit.log").read_text().split("\n")
        return [json.loads(line) for line in lines[:-1]]  # the last is being written


@contextmanager
def start_apiserver(
    directory: Path, *, audit: bool = False, options: Mapping[str, object] | None = None
) -> Iterator[ApiServer]:
    """Run an API server for the block, its files below ``directory``.

    Args:
        audit: Keep a log of all requests.
        options: Further options of kube-apiserver, without dashes.

    Raises:
        NoKubernetes: kube-apiserver cannot be downloaded.
    """
    credentials, port = Credentials(directory / "credentials"), free_port()
    credentials.create(["127.0.0.1", "localhost"])
    chosen: dict[str, object] = {
        "bind-address": "127.0.0.1",
        "advertise-address": "127.0.0.1",
        "secure-port": port,
        "endpoint-reconciler-type": "none",  # it refuses a loopback address
        "disable-admission-plugins": "ServiceAccount",
    }
    if audit:
        policy = credentials.directory / "audit.json"
        policy.write_text(json.dumps(AUDIT_POLICY))
        chosen |= {"audit-policy-file": policy, "audit-log-path": policy.with_suffix(".log")}
    with start_etcd(directory) as etcd:
        command = server_command(credentials, {**chosen, "etcd-servers": f"http://{etcd.address}", **(options or {})})
        process = Server(command, port, directory, lambda: is_ready(credentials, "127.0.0.1", port))
        try:
            yield ApiServer(credentials, process, etcd)
        finally:
            process.kill()
