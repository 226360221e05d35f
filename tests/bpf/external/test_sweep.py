"""Tests the agent's garbage collection of external Service flows that the BPF programs created."""

from contextlib import closing
from typing import Any

import pytest

from cilia.abi import maps
from cilia.abi.enums import Way
from cilia.contracts.services import Algorithm, Forwarding
from cilia.kernel.datapath.clock import TICKS_PER_SECOND, TICKS_WRAP
from laboratory.datapath.edge import Edge
from laboratory.datapath.talk import TCPS, UDPS
from services.agent.core.conntrack.external import DSR_LOAD_SECONDS, ExternalFlows
from services.agent.core.conntrack.settings import TimeoutConfig

TIMEOUTS = TimeoutConfig(tcp_seconds=100, tcp_ample_seconds=200, syn_seconds=20, other_seconds=30)
TCP, UDP = TCPS[0], UDPS[1]


async def assert_lifetime(edge: Edge, seconds: int) -> None:
    """Assert that the only flow is counted for so long, also if it is ahead of the clock."""
    ((_, flow),) = edge.flows.items()
    times = ((flow.last_seen + idle * TICKS_PER_SECOND) % TICKS_WRAP for idle in (-1, seconds, seconds + 1))
    with closing(ExternalFlows(edge.here.objects, times.__next__)) as external:
        for _ in range(2):
            await external.sweep(TIMEOUTS)
            assert external.found == {maps.EXTERNAL.name: 1, maps.EXTERNAL_KEYS.name: len(list(edge.keys.keys()))}
            assert external.loads == {backend: load for backend, load in edge.loads.items() if load}
        await external.sweep(TIMEOUTS)
    assert [*edge.flows.keys(), *edge.keys.keys(), *external.found, *external.loads] == []


@pytest.mark.parametrize(
    ("way", "last", "seconds"),
    [("snat", "A", 200), ("snat", "FA", 200), ("snat", "R", 30), ("dsr", "A", 200), ("dsr", "FA", 30)],
)
async def test_external_service_flow_timeout_depends_on_tcp_close_state(
    native: Edge, way: str, last: str, seconds: int
) -> None:
    native.serve(TCP.remote, forwarding=Forwarding(way), algorithm=Algorithm.LEAST_LOADED)
    native.connect(TCP)
    native.from_world(TCP.packet(TCP.client, TCP.frontend, last))
    await assert_lifetime(native, seconds)


@pytest.mark.parametrize(("way", "load"), [("snat", 1), ("dsr", 0)])
async def test_idle_connection_is_kept_but_is_no_backend_load_under_dsr(native: Edge, way: str, load: int) -> None:
    native.serve(TCP.remote, forwarding=Forwarding(way), algorithm=Algorithm.LEAST_LOADED)
    native.connect(TCP)
    ((_, flow),) = native.flows.items()
    later = flow.last_seen + (DSR_LOAD_SECONDS + 1) * TICKS_PER_SECOND
    with closing(ExternalFlows(native.here.objects, lambda: later)) as external:
        await external.sweep(TimeoutConfig())
    assert (external.found[maps.EXTERNAL.name], external.loads.total()) == (1, load)


async def test_half_open_external_service_connection_expires_early(native: Edge) -> None:
    native.serve(TCP.local, algorithm=Algorithm.LEAST_LOADED)
    native.from_world(TCP.packet(TCP.client, TCP.frontend))
    await assert_lifetime(native, 20)


async def test_service_snat_state_expires_later_on_backend_node_than_on_ingress_node(native: Edge) -> None:
    native.from_peer(UDP.noted(UDP.packet(UDP.peer, UDP.local), Way.SNAT))
    await assert_lifetime(native, 60)


async def test_agent_crash_during_service_flow_gc_leaks_no_bpf_map_entries(native: Edge) -> None:
    native.serve(TCP.local)
    native.from_world(TCP.packet(TCP.client, TCP.frontend))
    ((_, flow),) = native.flows.items()
    delete = type(native.flows).delete

    def delete_and_die(table: Any, key: Any) -> None:
        delete(table, key)
        raise InterruptedError

    with closing(ExternalFlows(native.here.objects, lambda: flow.last_seen + 21 * TICKS_PER_SECOND)) as external:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(type(native.flows), "delete", delete_and_die)
            with pytest.raises(InterruptedError):
                await external.sweep(TIMEOUTS)
        await external.sweep(TIMEOUTS)
    assert [*native.flows.keys(), *native.keys.keys()] == []
