"""Tests that policy acknowledgements carry identities, sequence numbers and endpoint counts."""

import msgspec
import pytest

from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.realisation import Acknowledgement
from services.agent.core.policy.subsystem import Acknowledgements
from tests.unit.agent.scripted_bus import ScriptedBus

NODE, WEB, DB = NodeName("node1"), Identity(300), Identity(301)


def acknowledgements(bus: ScriptedBus) -> Acknowledgements:
    return Acknowledgements(bus.as_bus(), NODE, len, capacity=77)


async def test_one_acknowledgement_covers_whole_policy_batch() -> None:
    bus = ScriptedBus()
    await acknowledgements(bus).publish({WEB: Revision(5), DB: Revision(6)})
    ((subject, payload),) = bus.published
    message = msgspec.json.decode(payload, type=Acknowledgement)
    assert subject == "cilia.v1.test.ack.node1"
    assert (message.node, message.subjects, message.capacity) == (NODE, {WEB: 5, DB: 6}, 77)
    assert message.realised_ns > 0


@pytest.mark.parametrize("connected", [False, True])
async def test_policy_acknowledgement_does_not_block_when_bus_is_down(connected: bool) -> None:
    bus = ScriptedBus()
    bus.connected, bus.refuses_publishing = connected, connected
    await acknowledgements(bus).publish({WEB: Revision(5)})
    assert bus.published == []
