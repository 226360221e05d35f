"""Reads a kubeconfig with lightkube, and runs its exec plugin.

lightkube's own support for exec plugins works only with its HTTP client, and only for tokens. The
library takes 5 MB, so a pod imports this module only if it is given a kubeconfig.
"""

import json
import os
import ssl
from base64 import b64encode
from pathlib import Path
from typing import NamedTuple

import msgspec
import yaml
from lightkube import ConfigError, KubeConfig, SingleConfig
from lightkube.config.client_adapter import async_check_output, verify_cluster
from lightkube.config.models import User, UserExec

from cilia.runtime.errors import BadConfig


class Context(NamedTuple):
    """The cluster and the user of a kubeconfig's current context."""

    server: str
    tls: ssl.SSLContext
    server_name: str | None
    proxy: str | None
    authorization: str
    """Value of the HTTP header; empty for a user who has only a certificate."""


class _PluginStatus(msgspec.Struct, frozen=True, rename="camel"):
    token: str = ""
    client_certificate_data: str = ""
    client_key_data: str = ""


class _PluginOutput(msgspec.Struct, frozen=True):
    status: _PluginStatus


async def read_kubeconfig(path: str) -> Context:
    """Return the current context, with fresh credentials.

    Raises:
        BadConfig: The file is missing or invalid, or its exec plugin has failed.
    """
    try:
        current, cluster = _read_file(Path(path))
        user = current.user or User()
        if user.auth_provider:
            raise ConfigError("auth-provider is not supported; use an exec plugin")
        if user.exec:
            user = await _run_plugin(user, user.exec)
        tls = verify_cluster(current.cluster, user, current.abs_file)
        server_name, proxy = cluster.get("tls-server-name"), cluster.get("proxy-url")
        return Context(current.cluster.server, tls, server_name, proxy, _authorization_of(user, current))
    except KeyError as error:
        raise BadConfig("api.kubeconfig", path, reason=f"the file lacks {error}") from error
    except (ConfigError, OSError, ValueError, TypeError, yaml.YAMLError) as error:
        raise BadConfig("api.kubeconfig", path, reason=str(error)) from error


def _read_file(path: Path) -> tuple[SingleConfig, dict[str, str]]:
    """Return the current context, and all fields of its cluster, of which lightkube drops some."""
    path = path.expanduser()
    content = yaml.safe_load(path.read_bytes())
    current = KubeConfig.from_dict({**content, "users": dict(content).get("users") or []}, path).get()
    assert current is not None
    clusters = {each["name"]: each["cluster"] for each in content["clusters"]}
    if "server" not in (cluster := clusters[current.context.cluster]):
        raise KeyError("server")  # lightkube would send the credentials to localhost
    return current, cluster


async def _run_plugin(user: User, plugin: UserExec) -> User:
    """Return the user with the plugin's token and certificate (client.authentication.k8s.io)."""
    request = {"apiVersion": plugin.apiVersion, "kind": "ExecCredential", "spec": {"interactive": False}}
    variables = {each.name: each.value for each in plugin.env or ()} | {"KUBERNETES_EXEC_INFO": json.dumps(request)}
    output = await async_check_output([plugin.command, *(plugin.args or ())], os.environ | variables)
    status = msgspec.json.decode(output, type=_PluginOutput).status
    if not (status.token or status.client_key_data):
        raise ConfigError(f"the exec plugin {plugin.command} has returned neither a token nor a key")
    if status.client_key_data:
        certificate, key = _encode(status.client_certificate_data), _encode(status.client_key_data)
        user = msgspec.structs.replace(user, client_cert_data=certificate, client_key_data=key)
    return msgspec.structs.replace(user, token=status.token or user.token)


def _authorization_of(user: User, current: SingleConfig) -> str:
    if token := user.token or (user.token_file and Path(current.abs_file(user.token_file)).read_text()):
        return f"Bearer {token.strip()}"
    return f"Basic {_encode(f'{user.username}:{user.password}')}" if user.username and user.password else ""


def _encode(text: str) -> str:
    return b64encode(text.encode()).decode()
