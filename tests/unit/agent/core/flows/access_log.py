"""Lines of Envoy's access log, and the agent's path from them to flows."""

import time

from cilia.contracts.ids import NodeName
from services.agent.core.flows.http.connections import Connections
from services.agent.core.flows.http.requests import Consumers, RequestBudget, RequestFlows
from services.agent.core.flows.reader import DnsSource, EventReader, Unreported
from tests.unit.agent.core.flows.test_metrics import Node
from tests.unit.agent.core.flows.test_naming import PlainNames
from tests.unit.agent.scripted_bus import ScriptedBus

START_US = time.time_ns() // 1000


def line(path="/a", *, number=7, server="10.0.0.2", route="allow:4", status=200, method="GET", stage="End", headers=()):
    head = f"{number} 10.0.0.9:4000 {server}:80 i 301 http Downstream{stage} {route} HTTP/1.1 {status} {method}"
    return "\r".join([head, "1500" if status else "", str(START_US), "", "web", path, *headers, f"{number}\n"]).encode()


class _Names(PlainNames):
    def peer(self, event, end):
        return super().peer(event, end)._replace(pod=("shop/client", "shop/db")[end])


class Pipeline:
    def __init__(self, *, rates=(500, 4000), context=(), options=()):
        self.now, self.conntrack, self.flows, self.summaries = 0.0, {}, [], []
        self.node, none = Node(*context, options=options), Unreported(int, int)
        parts = None, ScriptedBus().as_bus(), NodeName("node1"), _Names(), none
        self.reader = EventReader(*parts, share=1, dns=DnsSource(None, list, none))
        self.reader.sinks.subscribe(lambda _, flows: self.flows.extend(flows))
        self.reader.sinks.subscribe(self.node.flows.add)
        sinks = [lambda _, flow, count: self.summaries.append((flow.http.path, count))]
        consumers = Consumers(self.reader, sinks, self.node.flows)
        self.requests = RequestFlows(
            Connections(self.conntrack.get), RequestBudget(*rates), consumers, clock=lambda: self.now
        )

    async def see(self, *lines, hidden=frozenset()):
        self.flows = []
        await self.requests.add(b"".join(lines), hidden)
        await self.reader.deliver_flows()
        return self.flows
