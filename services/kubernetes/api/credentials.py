"""Loads the credentials for the API server from a kubeconfig or the pod's service account."""

import os
import ssl
from dataclasses import dataclass, replace
from importlib import import_module
from pathlib import Path
from typing import Final

from cilia.runtime.errors import BadConfig
from services.kubernetes.api.config import ApiConfig, check_url

SERVICE_NAME: Final = "kubernetes.default.svc"
ACCOUNT_DIRECTORY: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")

if "KUBERNETES_SERVICE_HOST" not in os.environ:
    # Outside a pod a kubeconfig is certain, and a later import would block the event loop.
    import_module("services.kubernetes.api.kubeconfig")


@dataclass(frozen=True, slots=True, kw_only=True)
class Credentials:
    """The server URLs, TLS context and headers for an authenticated request."""

    servers: tuple[str, ...]
    tls: ssl.SSLContext
    server_name: str | None
    """The name to verify in the servers' certificates; None uses the host in each URL."""
    proxy: str | None
    headers: dict[str, str]


async def read_credentials(config: ApiConfig) -> Credentials:
    """Load the current credentials. This runs the kubeconfig's exec plugin, if it has one.

    Raises:
        BadConfig: The credentials are missing or unreadable.
    """
    found = await _from_kubeconfig(config.kubeconfig) if config.kubeconfig else _from_service_account()
    if not (servers := (*_read_server_file(config), *(config.servers or found.servers))):
        raise BadConfig("api.servers", "", reason="must be set, because the pod has no KUBERNETES_SERVICE_HOST")
    return replace(found, servers=tuple(dict.fromkeys(server.rstrip("/") for server in servers)))


async def _from_kubeconfig(path: str) -> Credentials:
    from services.kubernetes.api.kubeconfig import read_kubeconfig  # pods save its memory

    found = await read_kubeconfig(path)
    return Credentials(
        servers=(found.server,),
        tls=found.tls,
        server_name=found.server_name,
        proxy=found.proxy,
        headers={"Authorization": found.authorization} if found.authorization else {},
    )


def _from_service_account() -> Credentials:
    try:
        if not (token := (ACCOUNT_DIRECTORY / "token").read_text().strip()):
            raise ValueError("the service account's token is empty")
        tls = ssl.create_default_context(cafile=ACCOUNT_DIRECTORY / "ca.crt")
    except (OSError, ValueError) as error:
        raise BadConfig("api.kubeconfig", "", reason=f"set a kubeconfig, or run in a pod: {error}") from error
    host, port = os.environ.get("KUBERNETES_SERVICE_HOST", ""), os.environ.get("KUBERNETES_SERVICE_PORT", "443")
    url = f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
    headers = {"Authorization": f"Bearer {token}"}
    return Credentials(servers=(url,) if host else (), tls=tls, server_name=None, proxy=None, headers=headers)


def _read_server_file(config: ApiConfig) -> list[str]:
    try:
        urls = config.server_file.read_text().split() if config.server_file else []
    except (OSError, ValueError) as error:
        raise BadConfig("api.server_file", str(config.server_file), reason=str(error)) from error
    for url in urls:
        check_url("api.server_file", url)
    return urls
