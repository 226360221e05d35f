"""Tests that conntrack garbage collection has the same result with and without its C prefilter."""

from contextlib import closing
from random import Random

import pytest

from cilia.abi import maps
from cilia.abi.enums import CtRole, CtState, TcpFlag
from cilia.abi.structs import CT_ENTRY, CtEntry, CtTwin
from cilia.kernel.datapath.clock import TICKS_PER_SECOND, TICKS_WRAP
from cilia.kernel.datapath.triage import FlowTriage
from services.agent.base.address import ip_to_int, pack_ip
from services.agent.core.conntrack.gc import ConntrackGc
from services.agent.core.conntrack.pairs import build_flow_key
from services.agent.core.conntrack.quota import FlowQuota
from services.agent.core.conntrack.settings import TimeoutConfig

EMPTY = CtEntry.unpack(bytes(CT_ENTRY.size))


def random_flows(first):
    random = Random(1)

    def entry(**members):
        return EMPTY._replace(
            policy_slot=random.choices((0, 1), k=2),
            identity=random.choices((2, 4, 5, 6, 255, 256, 1 << 24), k=2),
            last_seen=-random.choice((-1, 0, 7, 12, 62, 8002, 90_000)) * TICKS_PER_SECOND % TICKS_WRAP,
            endpoint=random.choice((1, 2, 4097)),
            is_outgoing=random.randrange(2),
            state=random.choice((0, 0, *CtState)),
            side=[EMPTY.side[0]._replace(tcp_flags=each) for each in random.choices((0, TcpFlag.ACK), (1, 3), k=2)],
            born=TICKS_WRAP - 1,
            **members,
        )

    for port in range(1000, 1200):
        addresses = map(pack_ip, random.sample(range(first, first + 200), 3))
        (client, frontend, backend), protocol = zip(addresses, (port, 80, 53), strict=True), random.choice((6, 17))
        service = entry(role=CtRole.FRONT, initiator=client > frontend, twin=CtTwin(*backend, port))
        yield build_flow_key(client, frontend, protocol), service
        role, twin = random.choice(((CtRole.BACK, CtTwin(*frontend, port)), (0, EMPTY.twin)))
        yield build_flow_key(client, backend, protocol), entry(role=role, initiator=client > backend, twin=twin)


@pytest.mark.parametrize(("layout", "first"), [(maps.CT4, ip_to_int("10.9.0.0")), (maps.CT6, ip_to_int("fd09::"))])
async def test_conntrack_gc_removes_same_entries_with_and_without_c_prefilter(here, monkeypatch, layout, first):
    async def sweep():
        with (
            here.objects.map(layout) as table,
            closing(FlowQuota(here.objects, share=1, sweep_seconds=30)) as quota,
            closing(ConntrackGc(here.objects, quota, TimeoutConfig(), 30, lambda: 0)) as gc,
        ):
            table.update_many(random_flows(first))
            for address in range(first, first + 10):
                gc.purge(address)
            await gc.sweep()
            return dict(table.items()), gc.peers, gc.flows, [*map(quota.flow_count, range(12))]

    filtered = await sweep()
    assert 50 < len(filtered[0]) < 350
    monkeypatch.setattr(FlowTriage, "gc_candidates", lambda _self, _table, batch, _now: batch)
    assert await sweep() == filtered
