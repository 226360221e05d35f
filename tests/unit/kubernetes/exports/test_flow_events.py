"""Events about denied flows, from a fake bus in fake time."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, cast

import pytest
from msgspec.structs import replace

from cilia.contracts.flow_events import Flow, FlowBatch
from cilia.contracts.ids import NodeName, Revision
from cilia.flows.observation import decode_batch, encode_batch
from services.kubernetes.exports import flow_events
from services.kubernetes.exports.flow_events import DENIED_FLOWS, PERIOD_SECONDS, ROUND_SECONDS, FlowEvents
from services.kubernetes.term import Term
from services.kubernetes.workloads.pods import Pod
from tests.fakes.bus import Broker
from tests.fakes.clock import end, in_fake_time, now
from tests.unit.kubernetes.exports.test_denials import DENIED

PODS = {f"shop/p{i}": Pod(NodeName(f"node{i}"), f"uid{i}", "", (), "", ()) for i in range(5000)}


@dataclass
class Site:
    """The agents' side of the bus, and the API server's Events."""

    broker: Broker = field(default_factory=Broker)
    events: list[Any] = field(default_factory=list)

    async def create(self, _: object, body: Any, namespace: str) -> None:
        self.events.append(body)

    async def deny(self, number: int, *, reporter: int | None = None, times: int = 1) -> None:
        node, bus = NodeName(f"node{number if reporter is None else reporter}"), self.broker.bus()
        flow: Flow = replace(DENIED, node=node, destination_endpoint=f"shop/p{number}")
        await bus.publish(bus.subjects.flow(DENIED_FLOWS.stream, node), encode_batch(FlowBatch(node, (flow,) * times)))


@asynccontextmanager
async def leading(site: Site) -> AsyncIterator[None]:
    term = Term(Revision(1), site.broker.bus(), cast(Any, None), cast(Any, site))
    running = asyncio.create_task(FlowEvents(PODS, now).run(term))
    await asyncio.sleep(1)
    try:
        yield
    finally:
        await end(running)


@in_fake_time
async def test_pod_gets_one_denied_flow_event_per_period_across_leader_changes() -> None:
    """Denied flows are aggregated into one Event per pod and period, even across leaders."""
    site = Site()
    for rounds in (1, int(PERIOD_SECONDS / ROUND_SECONDS) + 2):
        async with leading(site):
            for _ in range(rounds):
                await site.deny(1, times=3)
                await asyncio.sleep(ROUND_SECONDS)
    first, again, later = site.events
    assert first["metadata"]["name"] == again["metadata"]["name"] != later["metadata"]["name"]
    assert (first["reason"], first["involvedObject"]["uid"]) == ("PolicyDenied", "uid1")
    assert first["message"] == "Policy denied ingress from pod client on tcp/80, no rule allows it (3x)"


@in_fake_time
async def test_node_can_report_denied_flows_only_for_its_own_pods() -> None:
    site = Site()
    async with leading(site):
        await site.deny(1, reporter=2)
        await site.deny(9999)
        await site.deny(3)
        await asyncio.sleep(2 * ROUND_SECONDS)
    assert [each["involvedObject"]["name"] for each in site.events] == ["p3"]


def test_kubernetes_events_for_denied_flows_from_5000_nodes_are_rate_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    read = []
    monkeypatch.setattr("cilia.flows.relay.live.decode_batch", lambda payload: read.append(0) or decode_batch(payload))  # type: ignore[func-returns-value]
    site = Site()

    @in_fake_time
    async def flood() -> None:
        async with leading(site):
            for _ in range(4):
                for number in range(len(PODS)):
                    await site.deny(number, times=10)
                    await asyncio.sleep(ROUND_SECONDS / 2 / len(PODS))

    flood()
    assert len(read) <= 3 * flow_events.FLOWS_PER_ROUND / 10
    assert flow_events.EVENTS_PER_ROUND < len(site.events) <= 3 * flow_events.EVENTS_PER_ROUND
