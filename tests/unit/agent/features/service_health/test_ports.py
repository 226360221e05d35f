"""Tests the responses and listeners of healthCheckNodePort, in a private network namespace."""

import asyncio
import json
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, closing

import pytest

from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.namespaces import create_namespace, delete_namespace
from cilia.contracts.services import Backend, BackendState
from cilia.runtime.net.listener import listen
from cilia.runtime.net.netns import inside
from laboratory.service_maps import service_view
from laboratory.wait import wait_until, wait_while
from services.agent.features.service_health import ports as module
from services.agent.features.service_health.ports import MAX_BYTES, HealthPorts, build_responses
from tests.fakes.clock import settle
from tests.unit.agent.loops import running

PORT = 30999
WEB = service_view(["10.0.0.1", "10.0.0.2"], health_port=PORT)
GET = b"GET /healthz HTTP/1.1\r\nHost: node\r\n\r\n"


@pytest.fixture(scope="module")
def namespace() -> Iterator[str]:
    name = f"cilia-ports-{os.getpid()}"
    create_namespace(name)
    yield name
    delete_namespace(name)


@asynccontextmanager
async def serving(namespace: str) -> AsyncIterator[tuple[HealthPorts, list[str]]]:
    told: list[str] = []
    with inside(netns_path(namespace)), closing(HealthPorts("here", lambda name, _: told.append(name))) as ports:
        async with running(ports.listeners.run):
            ports.update_service("shop/web", None, WEB)
            await settle()
            yield ports, told
    await settle()


async def fetch(request: bytes = GET, address: str = "127.0.0.1", port: int = PORT) -> bytes:
    try:
        reader, writer = await asyncio.open_connection(address, port)
        with closing(writer):
            writer.write(request)
            return await reader.read()
    except ConnectionError:
        return b""


@pytest.mark.parametrize(
    "backend",
    [
        Backend(1, node="there"),
        Backend(1, node="here", weight=0),
        *(Backend(1, state, node="here") for state in BackendState if state is not BackendState.ACTIVE),
    ],
)
def test_health_check_node_port_counts_only_active_local_backends(backend: Backend) -> None:
    assert build_responses("shop/web", service_view({"10.0.0.1": backend}), "here")[False].startswith(b"HTTP/1.1 503")


def test_single_stack_service_reports_same_health_on_both_families() -> None:
    answers = build_responses("shop/web", service_view(["fd00::1"], cluster_ips=("fd00:96::1",)), "here")
    assert answers[False] == answers[True]
    assert b'"localEndpoints":1' in answers[False]


async def test_health_check_node_port_response_matches_kube_proxy(namespace: str) -> None:
    async with serving(namespace):
        head, _, body = (await fetch()).partition(b"\r\n\r\n")
        assert await fetch(b"HEAD / HTTP/1.0\n\n") == head + b"\r\n\r\n"
        assert (await fetch(address="::1")).startswith(b"HTTP/1.1 503")
    assert {b"HTTP/1.1 200 OK", b"X-Load-Balancing-Endpoint-Weight: 2"} <= set(head.splitlines())
    assert json.loads(body) == {
        "service": {"namespace": "shop", "name": "web"},
        "localEndpoints": 2,
        "serviceProxyHealthy": True,
    }


async def test_health_check_node_port_follows_the_service_that_owns_it(namespace: str) -> None:
    async with serving(namespace) as (ports, told):
        ports.update_service("shop/next", None, WEB)
        ports.update_service("shop/web", WEB, WEB)
        assert b'"next"' in await fetch()
        ports.update_service("shop/web", WEB, None)
        assert b'"next"' in await fetch()
        ports.update_service("shop/next", WEB, None)
        await settle()
        listen("0.0.0.0", PORT).close()
    assert not told


async def test_busy_health_check_node_port_is_reported_once_and_opened_when_free(namespace: str) -> None:
    async with serving(namespace) as (ports, told):
        with listen("127.0.0.1", PORT + 1):
            ports.update_service("shop/web", WEB, service_view([], health_port=PORT + 1))
            await wait_until(lambda: ports.errors)
            await asyncio.sleep(0.11)
            assert ports.errors == {PORT + 1: "failed to open healthCheckNodePort 31000: Address already in use"}
        await wait_while(lambda: ports.errors)
        assert await fetch(port=PORT + 1)
        assert not await fetch()
    assert told == ["shop/web"]


async def test_idle_and_oversized_requests_do_not_block_health_check_node_port(
    namespace: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "MAX_CONNECTIONS", 4)
    monkeypatch.setattr(module, "REQUEST_SECONDS", 3600)
    async with serving(namespace), asyncio.timeout(30):
        with ExitStack() as stack:
            silent = [await asyncio.open_connection("127.0.0.1", PORT) for _ in range(4)]
            for _, writer in silent:
                stack.callback(writer.close)
            assert await fetch()
            assert await silent[0][0].read() == b""
            assert not await fetch(b"x" * (MAX_BYTES + 1))
