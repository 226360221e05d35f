"""The client finds an API server without a configured address, and verifies its certificate."""

import json
import socket
from contextlib import asynccontextmanager

import pytest
from aiohttp import web

from cilia.runtime.net.tls import KeyPair
from laboratory.certificates import self_signed
from laboratory.programs.servers import free_port
from services.kubernetes.api.client import Request, connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.api.errors import ApiUnreachable
from services.kubernetes.api.kubelet import KUBECONFIGS, copy_servers

GET = Request("GET", "/")


def write_kubeconfig(path, cluster):
    path.parent.mkdir(parents=True, exist_ok=True)
    config = {
        "clusters": [
            {"name": "other", "cluster": {"server": "https://127.0.0.1:1"}},
            {"name": "c", "cluster": cluster},
        ],
        "users": [{"name": "u", "user": {"token": "hidden"}}],
        "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}],
        "current-context": "x",
    }
    path.write_text(json.dumps(config))
    return str(path)


@asynccontextmanager
async def serve(directory, certified):
    """Yield the URL of a TLS server, its kubeconfig, and the names that clients have sent."""

    async def respond(_):
        return web.json_response("ok")

    items, port, names = self_signed(certified), free_port(), []
    tls = KeyPair(items["tls.crt"], items["tls.crt"], items["tls.key"]).context(serves=True)
    tls.sni_callback = lambda _, name, __: names.append(name)
    (directory / "ca").write_bytes(items["tls.crt"])
    url, runner = f"https://localhost:{port}", web.ServerRunner(web.Server(respond))
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", port, ssl_context=tls).start()
        yield url, write_kubeconfig(directory / "config", {"server": url, "certificate-authority": "ca"}), names
    finally:
        await runner.cleanup()


@pytest.mark.parametrize("expected", [["localhost"], ["localhost", "kubernetes.default.svc"]])
async def test_api_server_is_verified_by_its_host_or_else_by_the_service_name(tmp_path, expected):
    async with serve(tmp_path, expected[-1]) as (_, path, names), connect_api(ApiConfig(kubeconfig=path)) as client:
        assert await client.call(GET, str) == await client.call(GET, str) == "ok"
    assert names == expected


async def test_api_server_with_another_name_is_refused(tmp_path):
    async with serve(tmp_path, "node1") as (url, path, _), connect_api(ApiConfig(kubeconfig=path)) as client:
        with pytest.raises(ApiUnreachable, match=f"failed to verify {url}"):
            await client.call(GET, str)


async def test_silent_api_server_address_is_passed_before_its_timeout(tmp_path, monkeypatch):
    monkeypatch.setattr("services.kubernetes.api.client.CONNECT_SECONDS", 3600)
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full, socket.create_connection(full.getsockname()):
        async with serve(tmp_path, "localhost") as (url, path, _):
            servers = (f"https://127.0.0.1:{full.getsockname()[1]}", url)
            async with connect_api(ApiConfig(kubeconfig=path, servers=servers)) as client:
                assert await client.call(GET, str) == "ok"


async def test_client_uses_the_server_of_the_kubelet_and_names_all_addresses_on_failure(tmp_path):
    dead, file = f"https://127.0.0.1:{free_port()}", tmp_path / "urls"
    async with serve(tmp_path, "localhost") as (url, path, _):
        write_kubeconfig(tmp_path / KUBECONFIGS[-1], {"server": url.replace("//", "//user:hidden@")})
        copy_servers(tmp_path, file)
        assert file.read_text() == f"{url}\n"
        config = ApiConfig(kubeconfig=path, servers=(dead,), server_file=file)
        async with connect_api(config) as client:
            assert await client.call(GET, str) == "ok"
    async with connect_api(config) as client:
        with pytest.raises(ApiUnreachable, match=f"(?=.*{url})(?=.*{dead}).*apiServers"):
            await client.call(GET, str)


@pytest.mark.parametrize("text", ["", "token: 'hidden", "clusters: [{name: a, cluster: {server: 'http://hidden'}}]"])
def test_unusable_kubeconfig_of_the_kubelet_is_reported_without_its_content(tmp_path, text, capsys):
    path = tmp_path / KUBECONFIGS[0]
    path.parent.mkdir(parents=True)
    path.write_text(text)
    copy_servers(tmp_path, tmp_path / "urls")
    assert not (tmp_path / "urls").read_text()
    said = capsys.readouterr().err
    assert f"from {path}" in said
    assert "hidden" not in said
