"""The API client's TLS connections to a real API server that hangs."""

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest

from laboratory.kubernetes.apiserver import ApiServer
from laboratory.wait import wait_while
from services.kubernetes.api.client import Request, connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.api.objects import Page
from services.kubernetes.api.resources import NAMESPACES

LIST = Request("GET", NAMESPACES.path())
WATCH = Request("GET", NAMESPACES.path(), {"watch": "1", "resourceVersion": "0"})


def open_sockets() -> set[str]:
    found = set()
    for descriptor in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):
            found.add(str(descriptor.readlink()))
    return {each for each in found if each.startswith("socket:")}


@pytest.mark.parametrize("stage", ["headers", "body"])
async def test_cancelled_kubernetes_api_request_closes_its_socket(
    apiserver: ApiServer, monkeypatch: pytest.MonkeyPatch, stage: str
) -> None:
    monkeypatch.setattr("asyncio.constants.SSL_SHUTDOWN_TIMEOUT", 3600.0)
    before = open_sockets()
    async with connect_api(ApiConfig(kubeconfig=str(apiserver.kubeconfig))) as client:
        await client.call(LIST, Page)
        assert open_sockets() - before
        try:
            if stage == "body":
                async with client.open(WATCH) as body:
                    with pytest.raises(TimeoutError):
                        await asyncio.wait_for(body.read(), 1)
                    apiserver.process.freeze()
            else:
                apiserver.process.freeze()
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(client.call(LIST, Page), 1)
            await wait_while(lambda: open_sockets() - before, seconds=10)
        finally:
            apiserver.process.thaw()
        assert (await client.call(LIST, Page)).items
