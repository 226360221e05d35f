"""Tests the Kubernetes client with expired credentials, unavailable servers and throttling."""

import asyncio
import json
import sys
from pathlib import Path

import pytest

from cilia.runtime.errors import BadConfig
from laboratory.kubernetes.fake_api.objects import namespace
from laboratory.kubernetes.fake_api.server import FakeApiServer
from laboratory.programs.servers import free_port
from services.kubernetes.api.client import Request, connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.api.errors import ApiUnreachable, LeadershipLost, Rejected
from services.kubernetes.api.objects import Page
from services.kubernetes.api.resources import NAMESPACES
from services.kubernetes.api.writer import Writer

LIST = Request("GET", NAMESPACES.path())


async def test_kubernetes_client_reloads_expired_token(api: FakeApiServer) -> None:
    async with connect_api(ApiConfig(kubeconfig=str(api.kubeconfig))) as client:
        api.issue_token("second")
        await asyncio.gather(*(client.call(LIST, Page) for _ in range(5)))
        api.token = "nobody has it"
        with pytest.raises(Rejected, match="401"):
            await client.call(LIST, Page)


async def test_kubeconfig_exec_plugin_is_rerun_when_token_expires(api: FakeApiServer, tmp_path: Path) -> None:
    version, said = "client.authentication.k8s.io/v1", tmp_path / "said"

    def issue(token: str) -> None:
        api.token = token
        said.write_text(json.dumps({"apiVersion": version, "kind": "ExecCredential", "status": {"token": token}}))

    kubeconfig = json.loads(api.kubeconfig.read_text())
    plugin = {"apiVersion": version, "command": sys.executable, "args": ["-Sc", f"print(open('{said}').read())"]}
    kubeconfig["users"][0]["user"] = {"exec": plugin}
    api.kubeconfig.write_text(json.dumps(kubeconfig))
    issue("one")
    async with connect_api(ApiConfig(kubeconfig=str(api.kubeconfig))) as client:
        await client.call(LIST, Page)
        issue("two")
        await client.call(LIST, Page)
        assert client.requests == 3


async def test_kubernetes_client_fails_over_without_retrying_dead_api_servers(api: FakeApiServer) -> None:
    """The client fails over to the next API server and does not keep trying the dead ones."""
    servers = (f"http://127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}", api.url)
    async with connect_api(ApiConfig(kubeconfig=str(api.kubeconfig), servers=servers)) as client:
        await client.call(LIST, Page)
        await client.call(LIST, Page)
        assert client.requests == 2
        await api.stop()
        with pytest.raises(ApiUnreachable):
            await client.call(LIST, Page)


async def test_kubernetes_client_honours_retry_after_on_429(api: FakeApiServer) -> None:
    api.refuse("list", "namespaces", 429, retry_after=1)
    clock = asyncio.get_running_loop().time
    async with connect_api(ApiConfig(kubeconfig=str(api.kubeconfig))) as client:
        began = clock()
        await client.call(LIST, Page)
        assert clock() - began >= 0.99
        assert len(api.calls) == 2


async def test_429_delays_only_the_request_that_was_refused(api: FakeApiServer) -> None:
    api.refuse("list", "namespaces", 429, retry_after=30)
    async with connect_api(ApiConfig(kubeconfig=str(api.kubeconfig))) as client:
        refused = asyncio.create_task(client.call(LIST, Page))
        await asyncio.sleep(0.3)
        async with asyncio.timeout(10):
            await client.call(LIST, Page)
        assert (len(api.calls), refused.cancel()) == (2, True)


async def test_kubernetes_client_does_not_retry_write_that_may_have_been_applied(api: FakeApiServer) -> None:
    api.refuse("create", "namespaces", 504)
    async with connect_api(ApiConfig(kubeconfig=str(api.kubeconfig))) as client:
        with pytest.raises(ApiUnreachable, match="504"):
            await Writer(client, lambda: True).create(NAMESPACES, namespace("a"))
    assert len(api.writes) == 1


async def test_queued_kubernetes_write_is_not_sent_after_leadership_loss(api: FakeApiServer) -> None:
    """A replica that has lost leadership sends no write, even one that was already queued."""
    api.refuse("create", "namespaces", 429)
    async with connect_api(ApiConfig(kubeconfig=str(api.kubeconfig))) as client:
        with pytest.raises(LeadershipLost):
            await Writer(client, lambda: not api.calls).create(NAMESPACES, namespace("a"))
    assert not api.all("Namespace")


@pytest.mark.parametrize("text", [None, "", "{", "[1]", "clusters: []", "current-context: x\ncontexts: []"])
async def test_invalid_kubeconfig_is_named_in_error(tmp_path: Path, text: str | None) -> None:
    path = tmp_path / "kubeconfig"
    if text is not None:
        path.write_text(text)
    with pytest.raises(BadConfig, match=f"api.kubeconfig.*{path}"):
        async with connect_api(ApiConfig(kubeconfig=str(path))):
            pass


@pytest.mark.parametrize("settings", [{"servers": ("192.0.2.1:6443",)}, {"watch_seconds": 0}, {"page_objects": -1}])
def test_invalid_kubernetes_client_setting_error_names_the_setting(settings: dict[str, object]) -> None:
    with pytest.raises(BadConfig, match=f"api.{next(iter(settings))}"):
        ApiConfig(**settings)  # type: ignore[arg-type]
