"""Changes in other subsystems become events, each once."""

from functools import partial
from typing import Any

import pytest
from msgspec.structs import replace

from cilia.contracts.ids import EndpointId, Identity, NodeName, Revision
from services.agent.base.datapath.drift.reporter import Drift, DriftReporter
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.core.events.log import EventLog
from services.agent.core.events.sources import record_drift, record_endpoint_change, record_policy_change
from services.agent.core.policy.subsystem import Acknowledgements
from tests.fakes.bus import Broker

NODE = NodeName("n1")
LINK: dict[str, Any] = dict.fromkeys(("netns", "interface", "host_interface", "mac", "gateway"), "")
RECORDED = Pod(id=EndpointId(7), namespace="shop", name="web", ipv4="10.0.0.2", labels=("app=web",), **LINK)
CONNECTED = replace(RECORDED, identity=Identity(300))
GOING = replace(CONNECTED, disconnecting=True)


@pytest.mark.parametrize(
    ("restored", "records", "kinds"),
    [
        ((), (RECORDED, CONNECTED, GOING, GOING), ["created", "deleted"]),
        ((), (RECORDED, replace(RECORDED, disconnecting=True)), []),
        ((CONNECTED,), (CONNECTED, replace(CONNECTED, audit=True, ifindex=9)), []),
        ((CONNECTED,), (replace(CONNECTED, labels=("app=db",)),), ["relabelled"]),
        ((CONNECTED,), (replace(CONNECTED, identity=Identity(301)),), ["relabelled"]),
        ((GOING,), (GOING,), []),
    ],
)
def test_pod_state_changes_emit_agent_lifecycle_events(
    restored: tuple[Pod, ...], records: tuple[Pod, ...], kinds: list[str]
) -> None:
    log, endpoints = EventLog(NODE), Endpoints(restored)
    endpoints.changing.subscribe(partial(record_endpoint_change, log))
    for pod in records:
        endpoints.put(pod)
    told = [(event.kind, event.subject, event.number) for event in log.after(0)]
    assert told == [(f"endpoint-{kind}", "shop/web", 7) for kind in kinds]


async def test_policy_enforcement_emits_event_without_nats() -> None:
    log, bus = EventLog(NODE), Broker().bus()
    bus.disconnect()
    acknowledgements = Acknowledgements(bus, NODE, lambda _: 1, 0)
    acknowledgements.realised.subscribe(partial(record_policy_change, log))
    await acknowledgements.publish({Identity(300): Revision(9), Identity(301): Revision(8)})
    assert [(event.number, event.detail) for event in log.after(0)] == [(9, "revision 9 for 2 identities")]


def test_drift_check_emits_event_only_on_drift() -> None:
    log, reporter = EventLog(NODE), DriftReporter(Broker().bus(), NODE)
    reporter.repaired.subscribe(partial(record_drift, log))
    reporter.report(Drift("gateways", ()))
    reporter.report(Drift("routes", ("one was gone", "another"), untold=3))
    assert [(event.subject, event.detail) for event in log.after(0)] == [("routes", "one was gone (and 4 more)")]
