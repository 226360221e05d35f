"""Tests the commands for egress gateways against real components, with scripted agents."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from functools import partial
from unittest.mock import AsyncMock

import pytest

from cilia.bus.rpc.calls import serve_node
from cilia.cli.commands.sysdump.collection import Collection
from cilia.cli.commands.sysdump.sources import collect_cluster
from cilia.client.session import Session
from cilia.client.verdicts.frontends import explain_in_cluster
from cilia.contracts.agent import AGENT_ENDPOINT_LIST, LocalEndpoints
from cilia.contracts.egress import AGENT_EGRESS, EGRESS, AskEgress, EgressStatus, ServedGroup, UsedGroup
from cilia.contracts.explanations import EgressPath, Explained, ExplainFlow, PeerSelector
from cilia.contracts.flows import DistinctFlow, FlowPeer, PolicyVerdict, RecordFlows
from cilia.contracts.identities import Reserved
from cilia.contracts.identity_service import Published, PublishEndpoint
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.loadbalancer import ApplyServices, ServicesChanged
from cilia.contracts.messages import Empty
from cilia.contracts.tables import Endpoint
from cilia.flows.relay.live import in_background
from laboratory import command_line
from laboratory.programs.services import Harness
from laboratory.requests import address_of, ask, register
from tests.unit.cli.commands.test_egress import ADDRESS, PARTNER, POD, policy


@dataclass
class Cluster:
    """The components, and the agents of the pod's node1 and of the gateways node2 and node3."""

    stage: Harness
    session: Session
    reports: dict[str, EgressStatus] = field(default_factory=dict)

    async def cilia(self, words: str, text: str = "") -> str:
        target = ("--nats", self.stage.nats.url, "--cluster", self.stage.cluster)
        done = await asyncio.to_thread(command_line.cilia, *target, *words.split(), text=text)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    async def explain(self, destination: str) -> Explained:
        return await explain_in_cluster(
            self.session, ExplainFlow(PeerSelector("shop/web"), PeerSelector(destination), "443/TCP")
        )

    async def report(self, node: str, _: AskEgress) -> EgressStatus:
        return self.reports.get(node, EgressStatus())

    async def list_pods(self, _: Empty) -> LocalEndpoints:
        return LocalEndpoints((POD,))


@pytest.fixture
async def cluster(stage: Harness, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Cluster]:
    monkeypatch.setattr("services.loadbalancer.requests.require_known_kinds", AsyncMock())
    made, bus = Cluster(stage, Session(stage.bus, stage.cluster)), stage.bus
    async with AsyncExitStack() as stack:
        for name in ("ipam", "identity", "recorder", "policy"):
            await stack.enter_async_context(stage.inside(name))
        await stack.enter_async_context(stage.inside("loadbalancer", egress_gateway="true"))
        for number in (3, 2, 1):
            node, labels = NodeName(f"node{number}"), ("egress=yes",) if number > 1 else ()
            own = await register(bus, node, f"192.168.0.{number}", labels=labels, has_egress_gateway=True)
            calls = {
                **AGENT_EGRESS.handled_by(partial(made.report, node)),
                **AGENT_ENDPOINT_LIST.handled_by(made.list_pods),
            }
            await stack.enter_async_context(in_background(serve_node(bus, node, calls)))
        row = Endpoint(POD.node, POD.id, Identity(0), address_of(POD.node, 1), "", POD.namespace, POD.name)
        pod = await ask(bus, "identity", "publish", PublishEndpoint(row, POD.labels, own.incarnation), Published)
        await ask(bus, "loadbalancer", "apply", ApplyServices(policy()), ServicesChanged)
        servers = FlowPeer(Reserved.WORLD_IPV4, address=PARTNER), FlowPeer(Reserved.REMOTE_NODE, address="192.168.0.2")
        flows = (
            DistinctFlow(FlowPeer(pod.endpoint.identity, "shop/web"), each, 6, 443, PolicyVerdict.ALLOWED, True)
            for each in servers
        )
        await ask(bus, "recorder", "record", RecordFlows(POD.node, tuple(flows)), Empty)
        yield made


async def test_commands_name_the_egress_gateway_in_use_and_preview_changes(cluster: Cluster) -> None:
    moved = await cluster.cilia("apply -f - --dry-run", policy(egressIP="192.0.2.11"))
    assert f"alter the source address of 1 recorded flow: shop/web -> {PARTNER} 443/TCP" in moved
    assert "alter the source address of 1 recorded flow" in await cluster.cilia("delete cegp partner --dry-run")
    (group,) = (await cluster.session.read(EGRESS))["partner"].groups
    serving = EgressStatus(served={group.id: ServedGroup((ADDRESS,))})
    cluster.reports = {"node1": EgressStatus(used={group.id: UsedGroup("node3", ("node3",))}), "node3": serving}
    assert (await cluster.explain(PARTNER)).egress_paths == (EgressPath("shop/web", "partner", "node3", ADDRESS),)
    for inside in ("192.168.0.2", "node2", address_of("node1", 1)):
        assert not (await cluster.explain(inside)).egress_paths
    assert "give an address" in (await cluster.explain("world")).egress.notes[-1]
    collection = Collection(10)
    await collect_cluster(cluster.session, collection)
    assert json.loads(collection.files["tables/egress.json"])["partner"]["groups"][0]["egress_ipv4"] == ADDRESS
