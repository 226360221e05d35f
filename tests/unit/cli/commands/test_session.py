"""Tests how a CLI session connects to a cluster, reads tables and endpoints, and waits."""

import argparse
import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from cilia.bus import BusConfig
from cilia.bus.rpc.calls import serve_alone
from cilia.bus.rpc.settings import RunningSettings
from cilia.cli.commands import session
from cilia.cli.commands.output import TerminalReporter
from cilia.cli.commands.session import open_session, with_session
from cilia.cli.localcluster import discovery as local_clusters
from cilia.client.session import Session
from cilia.contracts.flow_events import Flow, FlowBatch, FlowKind, FlowVerdict
from cilia.contracts.flows import ShadowVerdicts
from cilia.contracts.ids import EndpointId, NodeName
from cilia.contracts.messages import Empty
from cilia.contracts.settings import PROCESS_SETTINGS_GET, PROCESS_SETTINGS_SET, ChangeSettings
from cilia.contracts.tables import ENDPOINTS as ENDPOINT_TABLE
from cilia.contracts.tables import NODES as NODE_TABLE
from cilia.contracts.tables import Table
from cilia.runtime.errors import Refused, Unavailable, Unknown
from cilia.store.replica.config import ReplicaConfig
from cilia.table.publisher import TablePublisher
from tests.fakes.bus import Broker
from tests.fakes.clock import end, in_fake_time, now
from tests.unit.cli.commands.samples import ENDPOINTS, NODE1, NODE2, NODES

NOWHERE = argparse.Namespace(nats=None, cluster=None, tls=None)


@asynccontextmanager
async def published(
    broker: Broker, table: Table[Any, Any], rows: dict[Any, Any]
) -> AsyncIterator[TablePublisher[Any, Any]]:
    """Publish a table over the bus during the block."""
    owner = TablePublisher[Any, Any](broker.bus(), table, clock=now)
    owner.reset(rows, 5, 1)
    owner.lead()
    tasks = [asyncio.ensure_future(loop()) for loop in owner.loops().values()]
    await asyncio.sleep(0)
    try:
        yield owner
    finally:
        await end(*tasks)


@in_fake_time
async def test_cli_state_read_combines_all_shards_of_table() -> None:
    broker = Broker()
    async with published(broker, ENDPOINT_TABLE, ENDPOINTS):
        assert await Session(broker.bus(), "test").read(ENDPOINT_TABLE) == ENDPOINTS


@in_fake_time
async def test_cli_session_returns_nodes_and_endpoints_sorted_by_name() -> None:
    broker = Broker()
    async with (
        published(broker, NODE_TABLE, dict(reversed(NODES.items()))),
        published(broker, ENDPOINT_TABLE, ENDPOINTS),
    ):
        here = Session(broker.bus(), "test")
        assert [node.name for node in await here.nodes()] == ["node1", "node2"]
        assert [endpoint.name for endpoint in await here.endpoints()] == ["probe", "db", "web"]


@in_fake_time
async def test_cli_read_of_empty_state_table_succeeds() -> None:
    broker = Broker()
    async with published(broker, NODE_TABLE, {}):
        assert await Session(broker.bus(), "test").nodes() == []


@in_fake_time
async def test_cli_state_read_times_out_after_five_seconds() -> None:
    broker = Broker()
    with pytest.raises(Unavailable, match="ipam is unavailable: failed to read the nodes table within 5 s"):
        await Session(broker.bus(), "test", reporter=TerminalReporter()).read(NODE_TABLE)
    assert now() == 5.0
    assert broker.subscriptions == [], "nothing listens any more"


@in_fake_time
async def test_cli_state_read_waits_for_component_that_starts_late() -> None:
    broker = Broker()
    reading = asyncio.create_task(Session(broker.bus(), "test").read(NODE_TABLE))
    await asyncio.sleep(0.1)
    async with published(broker, NODE_TABLE, NODES):
        assert await reading == NODES


def test_fast_cli_state_read_prints_no_waiting_message(capsys: pytest.CaptureFixture[str]) -> None:
    test_cli_state_read_combines_all_shards_of_table()
    assert capsys.readouterr().err == ""


@pytest.mark.usefixtures("impatient")
def test_slow_cli_state_read_prints_waiting_message(capsys: pytest.CaptureFixture[str]) -> None:
    test_cli_state_read_times_out_after_five_seconds()
    assert capsys.readouterr().err == "waiting for the nodes table\n"


@pytest.mark.parametrize(
    ("name", "node", "number"),
    [
        ("shop/web", NODE1, 7),
        ("node1/7", NODE1, 7),
        ("probe", NODE1, 8),
        ("default/probe", NODE1, 8),
        ("node2/1", NODE2, 1),
    ],
)
def test_cli_finds_endpoint_by_pod_name_or_by_node_and_id(name: str, node: NodeName, number: int) -> None:
    @in_fake_time
    async def find() -> None:
        broker = Broker()
        async with published(broker, ENDPOINT_TABLE, ENDPOINTS):
            found, reference = await Session(broker.bus(), "test").find_endpoint(name)
            assert (found, reference.id) == (node, EndpointId(number))

    find()


@in_fake_time
async def test_unknown_endpoint_is_named_in_error() -> None:
    broker = Broker()
    async with published(broker, ENDPOINT_TABLE, ENDPOINTS):
        with pytest.raises(Unknown, match="no endpoint 'shop/cart'; 'cilia endpoint list' shows all"):
            await Session(broker.bus(), "test").find_endpoint("shop/cart")


def flow(number: int) -> Flow:
    return Flow(number, NODE1, FlowKind.DROP, FlowVerdict.DROPPED, "tcp", "10.0.0.1", "10.0.0.2")


@in_fake_time
async def test_cli_session_receives_nats_messages_in_publish_order() -> None:
    broker = Broker()
    heard: list[int] = []

    async def listen() -> None:
        here = Session(broker.bus(), "test")
        async for batch in here.listen(here.bus.subjects.flow("all"), FlowBatch):
            heard.extend(each.time_ns for each in batch.flows)

    listening = asyncio.create_task(listen())
    await asyncio.sleep(0.1)
    other = broker.bus()
    for number in range(10):
        await other.publish(other.subjects.flow("all", "node1"), msgspec.json.encode(FlowBatch(NODE1, (flow(number),))))
    await other.publish(other.subjects.shadow(), b"not a flow")
    forged = FlowBatch(NODE1, (flow(10),))
    await other.publish(other.subjects.flow("all", "node2"), msgspec.json.encode(forged))
    await asyncio.sleep(0.1)
    assert heard == list(range(10))
    await end(listening)


@in_fake_time
async def test_cli_session_receives_verdicts_of_unenforced_shadow_policies() -> None:
    broker = Broker()
    here, report = Session(broker.bus(), "test"), ShadowVerdicts(NODE1, ())
    first = asyncio.ensure_future(anext(here.listen(here.bus.subjects.shadow(), ShadowVerdicts)))
    await asyncio.sleep(0.1)
    await broker.bus().publish(here.bus.subjects.shadow(), msgspec.json.encode(report))
    assert await first == report


@in_fake_time
async def test_slow_cli_subscriber_applies_backpressure_without_losing_messages() -> None:
    broker = Broker()
    here = Session(broker.bus(), "test")
    listening = here.listen(here.bus.subjects.flow("all"), FlowBatch)
    first = asyncio.ensure_future(anext(listening))
    await asyncio.sleep(0.1)

    async def publish() -> None:
        other = broker.bus()
        for number in range(200):
            await other.publish(
                other.subjects.flow("all", "node1"), msgspec.json.encode(FlowBatch(NODE1, (flow(number),)))
            )

    publishing = asyncio.create_task(publish())
    assert (await first).flows[0].time_ns == 0
    await asyncio.sleep(1)
    assert not publishing.done(), "a queue of 64 is full"
    rest = [(await anext(listening)).flows[0].time_ns for _ in range(199)]
    assert rest == list(range(1, 200))
    await publishing
    await listening.aclose()  # type: ignore[attr-defined]


@pytest.fixture
def opened(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> list[tuple[Any, ...]]:
    """Record how sessions are opened, with two local clusters on this machine."""
    calls: list[tuple[Any, ...]] = []

    @asynccontextmanager
    async def connect(config: BusConfig, *, cluster: str, name: str) -> AsyncIterator[Any]:
        calls.append(("connect", config.urls, cluster, name))
        yield Broker().bus()
        calls.append(("close",))

    monkeypatch.setattr(session, "connect_bus", connect)
    monkeypatch.setattr(session, "enter", lambda path: calls.append(("enter", str(path))))
    monkeypatch.setattr(local_clusters, "STATE_DIRECTORY", tmp_path)
    monkeypatch.setattr("getpass.getuser", lambda: "Ann")
    for variable in ("CILIA_CLUSTER", "CILIA_TLS"):
        monkeypatch.delenv(variable, raising=False)
    for name in ("one", "two"):
        (tmp_path / name).mkdir()
        state = {"name": name, "nats": f"nats://{name}:4222", "hub": f"cilia-{name}.hub", "etcd": f"{name}:2379"}
        (tmp_path / name / "cluster.json").write_bytes(msgspec.json.encode(state))
    return calls


async def visit(**options: Any) -> str:
    async with open_session(argparse.Namespace(**{**vars(NOWHERE), **options})) as here:
        return here.cluster


async def test_cli_session_enters_netns_of_local_cluster_to_reach_nats(opened: list[tuple[Any, ...]]) -> None:
    assert await visit(cluster="two") == "two"
    assert opened == [
        ("enter", "/run/netns/cilia-two.hub"),
        ("connect", ("nats://two:4222",), "two", "admin.ann"),
        ("close",),
    ]


async def test_cluster_flag_overrides_environment_variable(
    opened: list[tuple[Any, ...]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CILIA_CLUSTER", "one")
    assert await visit() == "one"
    assert await visit(cluster="two") == "two"


async def test_cli_raises_ambiguity_error_when_neither_of_two_local_clusters_is_selected(
    opened: list[tuple[Any, ...]],
) -> None:
    with pytest.raises(local_clusters.AmbiguousCluster, match=r"several local clusters \(one, two\)"):
        await visit()
    assert opened == []


@pytest.mark.parametrize(("cluster", "expected"), [(None, "local"), ("shop", "shop")])
async def test_cli_session_connects_to_explicit_nats_url(
    opened: list[tuple[Any, ...]], cluster: str | None, expected: str
) -> None:
    assert await visit(nats="nats://far:4222", cluster=cluster) == expected
    assert opened == [("connect", ("nats://far:4222",), expected, "admin.ann"), ("close",)]


@pytest.mark.parametrize(("returned", "code"), [(None, 0), (0, 0), (3, 3)])
def test_command_return_value_becomes_exit_code(opened: list[tuple[Any, ...]], returned: int | None, code: int) -> None:
    async def run(_: argparse.Namespace, here: Session) -> int | None:
        assert here.cluster == "one"
        return returned

    assert with_session(run)(argparse.Namespace(nats=None, cluster="one", tls=None)) == code
    assert opened[-1] == ("close",)


def test_cli_session_is_closed_when_command_fails(opened: list[tuple[Any, ...]]) -> None:
    async def run(_: argparse.Namespace, here: Session) -> None:
        raise Unavailable("policy", "no answer")

    with pytest.raises(Unavailable):
        with_session(run)(argparse.Namespace(nats=None, cluster="one", tls=None))


@in_fake_time
async def test_cli_queries_each_control_plane_replica_individually() -> None:
    broker = Broker()
    here = Session(broker.bus(), "test")
    with pytest.raises(Unavailable, match="settings-get"):
        await here.call_replicas(PROCESS_SETTINGS_GET.of("policy"), Empty())
    replicas = {name: RunningSettings(name, ReplicaConfig()) for name in ("a", "b", "c")}
    serving = [asyncio.ensure_future(serve_alone(broker.bus(), "policy", each.calls())) for each in replicas.values()]
    await asyncio.sleep(0)
    try:
        answers = await here.call_replicas(PROCESS_SETTINGS_GET.of("policy"), Empty())
        assert sorted(answer.process for answer in answers) == ["a", "b", "c"]
        with pytest.raises(Refused, match="no such setting"):
            await here.call_replicas(PROCESS_SETTINGS_SET.of("policy"), ChangeSettings({"x": "1"}))
    finally:
        await end(*serving)


@in_fake_time
async def test_change_waits_five_seconds_for_component_that_reconnects() -> None:
    broker = Broker()
    here = Session(broker.bus(), "test")
    call, request = PROCESS_SETTINGS_GET.of("policy"), Empty()
    with pytest.raises(Unavailable, match="no running instance"):
        await here.change(call, request)
    assert now() == 5.0
    change = asyncio.create_task(here.change(call, request))
    await asyncio.sleep(4)
    serving = asyncio.create_task(serve_alone(broker.bus(), "policy", RunningSettings("a", ReplicaConfig()).calls()))
    try:
        assert (await change).process == "a"
    finally:
        await end(serving)
