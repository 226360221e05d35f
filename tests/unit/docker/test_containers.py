"""Tests how the CLI inspects containers and connects labelled ones as endpoints."""

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, cast
from urllib.parse import parse_qs, urlsplit

import pytest

from cilia.cli.commands.output import TerminalReporter
from cilia.client.docker import containers
from cilia.client.docker.containers import join_containers
from cilia.client.docker.engine import NotConnectable, find_container
from cilia.client.session import Session
from cilia.contracts.agent import AGENT_ENDPOINT_CREATE, CreateEndpoint
from cilia.runtime.errors import Unavailable
from tests.fakes.clock import end

LABELS = {"cilia.node": "node1", "cilia.namespace": "shop", "cilia.label.app": "web", "maintainer": "A <a@b>"}


class FakeEngine:
    """An engine on a socket, with one way to ask for containers."""

    def __init__(self) -> None:
        self.containers: dict[str, dict[str, Any]] = {}
        self.images: dict[str, dict[str, Any]] = {}
        self.starts: asyncio.Queue[bytes] = asyncio.Queue()
        self.filters: list[Any] = []
        self.answering: set[asyncio.Task[Any] | None] = set()

    def run(
        self, name: str, *, network: str = "none", netns: str = "/run/docker/netns/1", pid: int = 7, **of_image: str
    ) -> None:
        """Have a container of an image with labels, and tell who listens."""
        self.images[name] = {"Config": {"Labels": {key.replace("_", "."): value for key, value in of_image.items()}}}
        self.containers[name] = {
            "Name": f"/{name}",
            "Image": name,
            "State": {"Pid": pid},
            "HostConfig": {"NetworkMode": network},
            "NetworkSettings": {"SandboxKey": netns},
            "Config": {"Labels": LABELS},
        }
        self.starts.put_nowait(b"{%s}\n" % (b" " * 200_000))  # it has the labels, as many as there are

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer a request."""
        self.answering.add(asyncio.current_task())
        try:
            await self._answer(reader, writer)
        finally:
            writer.close()

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        url = urlsplit((await reader.readuntil(b"\r\n\r\n")).split()[1].decode())
        self.filters += [json.loads(each) for each in parse_qs(url.query).get("filters", [])]
        name = url.path.split("/")[2] if url.path.count("/") > 2 else ""
        known = self.images if url.path.startswith("/images/") else self.containers
        found = known.get(name, {"message": f"No such container: {name}"})
        writer.write(b"HTTP/1.0 404 No\r\n\r\n" if name not in ("", *known) else b"HTTP/1.0 200 OK\r\n\r\n")
        if url.path == "/events":
            while event := await self.starts.get():
                writer.write(event)
        else:
            answer = found if name else [{"Id": each} for each in self.containers]
            writer.write(json.dumps(answer).encode())


@pytest.fixture
async def engine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[FakeEngine]:
    made = FakeEngine()
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/socket")
    server = await asyncio.start_unix_server(made.serve, tmp_path / "socket")
    async with server:
        yield made
        await end(*filter(None, made.answering))


class FakeSession:
    """A session whose nodes connect what they are asked to, unless they are away."""

    def __init__(self) -> None:
        self.cluster = "east"
        self.reporter = TerminalReporter()
        self.is_away = False
        self.created: asyncio.Queue[tuple[str, CreateEndpoint]] = asyncio.Queue()

    async def call_node(self, node: str, call: object, request: CreateEndpoint) -> None:
        assert call == AGENT_ENDPOINT_CREATE
        if self.is_away:
            self.is_away = False
            raise Unavailable(node, "nobody serves it")
        self.created.put_nowait((node, request))


async def test_netns_is_found_for_container_without_network(engine: FakeEngine) -> None:
    engine.run("web")
    assert (await find_container("web")).netns() == "/run/docker/netns/1"
    engine.run("podmans", netns="")
    assert (await find_container("podmans")).netns() == "/proc/7/ns/net"


@pytest.mark.parametrize(
    ("settings", "reason"),
    [({"network": "host"}, "its network is 'host', and must be 'none'"), ({"pid": 0}, "it is not running")],
)
async def test_error_explains_why_container_cannot_be_attached_to_network(
    engine: FakeEngine, settings: dict[str, Any], reason: str
) -> None:
    engine.run("web", **settings)
    with pytest.raises(NotConnectable, match=f"container 'web': {reason}"):
        (await find_container("web")).netns()


async def test_missing_container_is_named_in_error(engine: FakeEngine) -> None:
    assert not engine.containers
    with pytest.raises(NotConnectable, match="container 'web': No such container: web"):
        await find_container("web")


@pytest.mark.parametrize("address", ["unix:///nowhere/docker.sock", "tcp://192.0.2.1:2375"])
async def test_unreachable_container_engine_is_named_in_error(monkeypatch: pytest.MonkeyPatch, address: str) -> None:
    monkeypatch.setenv("DOCKER_HOST", address)
    with pytest.raises(Unavailable, match=address):
        await find_container("web")


async def test_running_and_new_labelled_containers_become_endpoints(
    engine: FakeEngine, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(containers, "REPEAT_SECONDS", 3600.0)
    session = FakeSession()
    engine.run("one")
    joining = asyncio.create_task(join_containers(cast(Session, session), only_named=False))
    async with asyncio.timeout(30):
        node, request = await session.created.get()
        assert (node, request.namespace, request.name, request.labels) == ("node1", "shop", "one", {"app": "web"})
        engine.run("host", network="host")
        engine.run("sly", maintainer="A <a@b>", cilia_label_app="web")
        engine.run("plain", maintainer="A <a@b>", cilia_label_app="db")
        engine.run("two")
        while (await session.created.get())[1].name != "two":
            pass
        engine.starts.put_nowait(b"")
        with pytest.raises(Unavailable, match="it closed the connection"):
            await joining
    said = capsys.readouterr().err.splitlines()
    assert sorted(said) == [
        "container 'host': its network is 'host', and must be 'none'",
        "container 'one' is connected as shop/one on node1",
        "container 'plain' is connected as shop/plain on node1",
        "container 'sly': label cilia.label.app=web comes from the container's image, which is not trusted;"
        " set a different value on the container",
        "container 'two' is connected as shop/two on node1",
    ]
    assert {"type": ["container"], "event": ["start"], "label": ["cilia.node"]} in engine.filters


async def test_endpoint_creation_is_retried_when_node_was_unavailable(
    engine: FakeEngine, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(containers, "REPEAT_SECONDS", 0.01)
    session = FakeSession()
    session.is_away = True
    engine.run("My_shop-web-1")
    joining = asyncio.create_task(join_containers(cast(Session, session), only_named=False))
    async with asyncio.timeout(30):
        for _ in range(3):
            assert (await session.created.get())[1].name == "my-shop-web-1"
    await end(joining)
    assert capsys.readouterr().err.splitlines() == [
        "container 'My_shop-web-1': node1 is unavailable: nobody serves it",
        "container 'My_shop-web-1' is connected as shop/my-shop-web-1 on node1",
    ]


@pytest.mark.parametrize(("only_named", "joined"), [(False, {"plain", "east"}), (True, {"east"})])
async def test_containers_of_another_cluster_are_ignored(
    engine: FakeEngine, only_named: bool, joined: set[str]
) -> None:
    session = FakeSession()
    for name in ("plain", "east", "west"):
        engine.run(name)
        if name != "plain":
            engine.containers[name]["Config"] = {"Labels": {**LABELS, "cilia.cluster": name}}
    engine.starts.put_nowait(b"")
    with pytest.raises(Unavailable, match="it closed the connection"):
        await join_containers(cast(Session, session), only_named=only_named)
    assert {session.created.get_nowait()[1].name for _ in range(session.created.qsize())} == joined
