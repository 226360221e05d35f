"""Tests that a flow names the pod that had its address at the time of the event, using the identity
component's real history and the agent's real caches.
"""

import asyncio
import itertools
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from cilia.contracts.identity_service import LocatePods
from cilia.contracts.tables import Endpoint, EndpointKey
from cilia.kernel.datapath.clock import UnixClock, ktime_ns
from cilia.runtime.errors import Unavailable
from services.agent.base.address import ip_text, ip_to_int
from services.agent.core.endpoint.store import Endpoints
from services.agent.core.flows.local_pods import KEEP_NS, LocalPods
from services.agent.core.flows.lookups import NameLookup
from services.agent.core.flows.namer import EventNamer
from services.agent.core.node.directory import NameDirectory
from services.agent.core.node.remote_pods import SECOND, RemotePods
from services.identity.address_history import AddressHistory
from services.identity.endpoints import EndpointIndex
from services.identity.requests import Requests
from tests.unit.agent.core.endpoint.test_store import pod
from tests.unit.agent.core.flows.test_naming import event
from tests.unit.agent.scripted_bus import ScriptedBus

ADDRESS = "10.2.0.5"


class Cluster:
    def __init__(self, node="node2"):
        self.now, self.node, self.requests, self.row = 1000.0, node, 0, None
        self.history = AddressHistory(lambda: self.now + 777)  # another machine's clock
        self.history.take()
        self.index = EndpointIndex(self.history)
        self.pods = RemotePods(self.locate, lambda: round(self.now * SECOND))
        self.in_transit = lambda: None

    async def locate(self, addresses):
        self.requests += 1
        cache = SimpleNamespace(endpoints=self.index, history=self.history, labels_of=lambda _: "")
        response = await Requests.locate(SimpleNamespace(cache=cache), LocatePods(tuple(map(ip_text, addresses))))
        self.in_transit()
        return response

    def wait(self, seconds=0.01):
        self.now += seconds
        return self.now

    def assign(self, name, identity=300, *, announce=True):
        """Give the address to another pod, or to none; return the time of its first packet."""
        self.wait()
        if self.row:
            self.index.delete(EndpointKey(self.node, 7))
        self.wait()
        self.row = name and Endpoint(self.node, 7, identity, ADDRESS, "", "shop", name)
        if self.row:
            self.index.put(self.row, 1)
        if (changes := self.history.take()) and announce:
            self.pods.invalidate(map(ip_to_int, changes.addresses))
        return self.wait()

    async def name(self, seconds, identity=300):
        await self.pods.fetch_missing({ip_to_int(ADDRESS): identity})
        found = self.pods.at(ip_to_int(ADDRESS), round(seconds * SECOND), identity)
        return found and found.row.name


@pytest.mark.parametrize("identity", [0, 300])
async def test_flows_are_attributed_to_correct_pod_when_ip_and_identity_are_reused(identity):
    cluster = Cluster()
    first = cluster.assign("c")
    assert await cluster.name(first, identity) == "c"
    times = first, cluster.assign("d"), cluster.assign("e"), cluster.assign(None)
    assert [await cluster.name(each, identity) for each in times] == ["c", "d", "e", None]
    assert cluster.requests == 2


async def test_flow_enrichment_requests_unchanged_pod_name_once_per_30_seconds():
    cluster = Cluster()
    cluster.assign("c")
    assert {await cluster.name(cluster.wait(0.2)) for _ in range(290)} == {"c"}
    assert cluster.requests == 2


async def test_stale_pod_name_response_is_not_used_after_pod_change_notification():
    cluster = Cluster()
    cluster.in_transit = lambda: cluster.assign("d")
    assert await cluster.name(cluster.assign("c")) == "c"
    cluster.in_transit = lambda: None
    assert await cluster.name(cluster.wait()) == "d"


async def test_pod_name_cache_is_refreshed_if_change_notifications_may_be_lost():
    cluster = Cluster()
    await cluster.name(cluster.assign("c"))
    sent = cluster.assign("d", announce=False)
    cluster.pods.mark_all_stale()
    assert await cluster.name(sent) == "d"


@pytest.mark.parametrize("ending", ["announcement", "identity", "reuse delay"])
async def test_cached_pod_name_is_used_during_control_plane_outage_unless_known_stale(ending):
    def fail():
        raise Unavailable("identity", "it is down")

    cluster = Cluster()
    await cluster.name(cluster.assign("c"))
    cluster.in_transit = fail
    assert await cluster.name(cluster.wait(60)) == "c"
    cluster.assign("d", announce=ending == "announcement")
    sent = cluster.wait(60 if ending == "reuse delay" else 1)
    assert await cluster.name(sent, 301 if ending == "identity" else 300) is None


@pytest.mark.parametrize(("identity", "expected"), [(300, None), (301, "d")])
async def test_flow_of_not_yet_imported_pod_is_not_attributed_to_previous_ip_owner(identity, expected):
    cluster = Cluster("b/node2")
    await cluster.name(cluster.assign("c"))
    sent = cluster.wait(5)
    assert await cluster.name(sent, 301) is None
    cluster.assign("d", identity)
    assert await cluster.name(sent, identity) == expected


@given(st.lists(st.tuples(st.sampled_from([0, 0.5, 20, 200]), st.sampled_from([None, 0, 0.05, 0.9])), max_size=12))
def test_flow_is_never_attributed_to_wrong_pod_despite_message_delays(steps):
    async def play():
        cluster, sent = Cluster(), {}
        for at, (lifetime, latency) in enumerate(steps):
            sent[f"p{at}"] = cluster.assign(f"p{at}")
            if latency is not None:
                cluster.in_transit = lambda latency=latency: cluster.wait(latency)
                for name, seconds in sent.items():
                    assert await cluster.name(seconds) in (name, None)
            cluster.wait(lifetime)

    asyncio.run(play())


def replace_local(endpoints, old, new):
    endpoints.put(replace(old, disconnecting=True))
    endpoints.remove(old.id)
    endpoints.put(new)


async def test_flows_of_pods_reusing_endpoint_id_and_ip_are_attributed_by_timestamp():
    old = replace(pod(7), ipv4="10.1.0.5", name="c", ifindex=9, owner="Job/c")
    endpoints = Endpoints([old])
    directory = NameDirectory(ScriptedBus().as_bus())
    lookup = NameLookup(endpoints, directory, pools=list, clusters=list, in_force=int, service_at=str)
    namer, early = EventNamer("node1", lookup, lambda: 0.0), event()._replace(identity=(300, 2), time_ns=ktime_ns())
    await namer.name(early.pack(), [0], UnixClock.now())
    replace_local(endpoints, old, replace(old, name="d", owner="Job/d"))
    late = early._replace(time_ns=ktime_ns())
    _, flows = await namer.name(early.pack() + late.pack() + early.pack(), itertools.count(), UnixClock.now())
    assert [flow.source_owner for flow in flows] == ["Job/c", "Job/d", "Job/c"]


def test_flow_enrichment_immediately_stops_mapping_ip_to_deleted_local_pod():
    endpoints, now = Endpoints([pod(7)]), [10]
    local, address = LocalPods(endpoints, lambda: now[0]), pod(7).address_ints[0]
    replace_local(endpoints, pod(7), other := replace(pod(8), ipv4="10.1.0.99"))
    assert (local.at(address, 9).id, local.at(address, 11), local.with_id(7, 11).id) == (7, None, 7)
    now[0] += KEEP_NS + 1
    endpoints.put(other)
    assert local.with_id(7, 9) is None
