"""The fields of a kubeconfig that Cilia reads itself, because lightkube does not."""

import asyncio
import json
import ssl
import sys
from datetime import UTC, datetime
from pathlib import Path

import pytest

from cilia.contracts.principals import Principal, Role
from cilia.runtime.errors import BadConfig
from cilia.runtime.pki.authority import make_authority
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.api.credentials import Credentials, read_credentials
from services.kubernetes.enrolment.certificates import Signer

VERSION = "client.authentication.k8s.io/v1"
CLUSTER = {"server": "https://api.example"}


async def read(directory: Path, user: object, cluster: object = CLUSTER) -> Credentials:
    content = {
        "current-context": "a",
        "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a" if user else ""}}],
        "clusters": [{"name": "a", "cluster": cluster}],
        "users": [{"name": "a", "user": user}] if user else None,
    }
    (directory / "kubeconfig").write_text(json.dumps(content))
    return await read_credentials(ApiConfig(kubeconfig=str(directory / "kubeconfig")))


def plugin(status: str) -> object:
    """Return a user whose exec plugin prints the value of a Python expression as its status."""
    arguments = ["-Sc", f"import json, os; print(json.dumps({{'status': {status}}}))"]
    return {"exec": {"apiVersion": VERSION, "command": sys.executable, "args": arguments}}


async def test_server_name_and_proxy_of_the_cluster_are_used(tmp_path: Path) -> None:
    found = await read(tmp_path, None, CLUSTER | {"tls-server-name": "inner", "proxy-url": "http://proxy.example"})
    assert (found.server_name, found.proxy, found.headers) == ("inner", "http://proxy.example", {})
    assert found.tls.verify_mode == ssl.CERT_REQUIRED


@pytest.mark.parametrize(
    ("user", "header"),
    [
        ({"tokenFile": "token"}, "Bearer secret"),
        ({"username": "a", "password": "b"}, "Basic YTpi"),
        (plugin("{'token': json.loads(os.environ['KUBERNETES_EXEC_INFO'])['apiVersion']}"), f"Bearer {VERSION}"),
    ],
)
async def test_user_gives_the_authorization_header(tmp_path: Path, user: object, header: str) -> None:
    (tmp_path / "token").write_text("secret\n")
    assert (await read(tmp_path, user)).headers == {"Authorization": header}


async def test_certificate_of_an_exec_plugin_is_presented_to_the_server(tmp_path: Path) -> None:
    now = datetime.now(UTC)
    files = Signer(make_authority("test", now), ["127.0.0.1"], is_of_peers=True).renew(Principal(Role.ETCD), {}, now)
    for name, data in files.items():
        (tmp_path / name).write_bytes(data)
    status = {"clientCertificateData": files["tls.crt"].decode(), "clientKeyData": files["tls.key"].decode()}
    found = await read(tmp_path, plugin(repr(status)), CLUSTER | {"certificate-authority": "ca.crt"})
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=tmp_path / "ca.crt")
    tls.load_cert_chain(tmp_path / "tls.crt", tmp_path / "tls.key")
    tls.verify_mode = ssl.CERT_REQUIRED

    def greet(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"accepted")
        writer.close()

    async with await asyncio.start_server(greet, "127.0.0.1", 0, ssl=tls) as server:
        reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname(), ssl=found.tls)
        assert await reader.read() == b"accepted"
        writer.close()


@pytest.mark.parametrize(
    ("user", "cluster", "reason"),
    [
        ({"auth-provider": {"name": "oidc"}}, CLUSTER, "use an exec plugin"),
        (plugin("{}"), CLUSTER, "neither a token nor a key"),
        (plugin("1"), CLUSTER, "Expected `object`"),
        (plugin("os._exit(3)"), CLUSTER, "returned 3"),
        ({"token": "a"}, {}, "lacks 'server'"),
    ],
)
async def test_unusable_context_is_refused_with_its_reason(
    tmp_path: Path, user: object, cluster: object, reason: str
) -> None:
    with pytest.raises(BadConfig, match=reason):
        await read(tmp_path, user, cluster)
