"""Tests that events get the same names and counts in batches as they get one by one."""

from itertools import repeat
from random import Random

from cilia.abi.enums import DropReason, Hook, MatchBits
from cilia.abi.structs import Event
from cilia.kernel.datapath.clock import UnixClock, ktime_ns
from services.agent.base.address import ip_to_int, pack_ip
from services.agent.core.flows.aggregation import DistinctFlows
from services.agent.core.flows.namer import EventNamer
from services.agent.core.flows.naming import event_to_flow
from tests.unit.agent.core.flows.test_lookups import DB, WEB, lookup
from tests.unit.agent.core.flows.test_naming import PlainNames, event

CLOCK = UnixClock(1000)
ADDRESSES = [pack_ip(ip_to_int(each)) for each in (WEB.ipv4, DB.ipv4, "10.2.0.1", "192.0.2.1")]
KINDS = (event(cookie=0xAB), event(audited=1), event(2), event(3), event(2)._replace(reason=DropReason.NO_FRONTEND))
CHOICES = {
    "source": ADDRESSES,
    "destination": ADDRESSES,
    "identity": ((300, 301), (301, 300), (9, 300), (300, 9)),
    "endpoint": ((0, 0), (7, 0), (0, 7)),
    "ifindex": (1, WEB.ifindex),
    "hook": (Hook.FROM_POD, Hook.FROM_OVERLAY),
    "is_reply": (0, 1),
    "match": (bytes(2), bytes((1, 1)), bytes((1, 1 | MatchBits.AUDITED))),
}


async def test_varied_events_get_the_same_names_and_counts_in_batches_as_alone(monkeypatch):
    names, choose = await lookup(), Random(1).choice
    monkeypatch.setattr(names, "service", lambda each: each.destination.hex())
    namer = EventNamer("node1", names, lambda: 0.0)
    batched, single = (DistinctFlows(50, names.named_ports) for _ in range(2))
    for _ in range(4):
        shapes = [choose(KINDS)._replace(**{name: choose(some) for name, some in CHOICES.items()}) for _ in range(150)]
        sent = [each._replace(port=(choose((80, 81)), choose((80, 81)))) for each in shapes for _ in range(3)]
        events, flows = await namer.name(b"".join(map(Event.pack, sent)), repeat(0), CLOCK)
        assert flows == [event_to_flow(each, "node1", CLOCK, names) for each in sent]
        batched.add_all(events, flows)
        for pair in zip(sent, flows, strict=True):
            single.add(*pair)
        assert batched.take_unreported(50, everything=True) == single.take_unreported(50, everything=True)


async def test_new_shape_gets_no_name_that_was_looked_up_before_its_event(monkeypatch):
    names = PlainNames()
    namer = EventNamer("node1", names, lambda: 0.0)
    for address in ADDRESSES:
        monkeypatch.setattr(names, "device", lambda _, own=address: own.hex())
        packed = event()._replace(time_ns=ktime_ns(), destination=address).pack()
        assert (await namer.name(packed, [0], CLOCK))[1][0].interface_name == address.hex()
