"""Tests that the agent publishes its node's addresses on each change, and retries until ipam has
them.
"""

import pytest

from cilia.contracts.ids import Incarnation, NodeName, Revision
from cilia.contracts.ipam import TellAddresses
from cilia.contracts.messages import Problem, ProblemCode, Revised
from cilia.runtime.errors import Failure, Refused, Unavailable
from services.agent.core.host import subsystem
from services.agent.core.host.subsystem import AddressPublisher
from tests.unit.agent.loops import running, until
from tests.unit.agent.scripted_bus import ScriptedBus
from tests.unit.agent.tables import turns

ME = NodeName("node1")


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("FIRST_BACKOFF_SECONDS", "MAX_BACKOFF_SECONDS", "MIN_INTERVAL_SECONDS"):
        monkeypatch.setattr(subsystem, name, 0.0)


class FakeNode:
    """A node whose addresses and incarnation the tests set, and an ipam that fails as they say."""

    def __init__(self) -> None:
        self.addresses: tuple[str, ...] = ("192.0.2.1",)
        self.registered_as = Incarnation(7)
        self.failures: list[Failure] = []
        self.bus = ScriptedBus(ipam_addresses=self.answer)
        self.publication = AddressPublisher(self.bus.as_bus(), ME, self.incarnation, lambda: self.addresses)

    async def incarnation(self) -> Incarnation:
        return self.registered_as

    def answer(self, _: TellAddresses) -> Revised | Failure:
        return self.failures.pop(0) if self.failures else Revised(Revision(1))

    def heard(self) -> list[tuple[Incarnation, tuple[str, ...]]]:
        return [(request.incarnation, request.addresses) for _, request in self.bus.asked]


async def test_node_addresses_are_sent_to_ipam_only_on_change() -> None:
    node = FakeNode()
    async with running(node.publication.run):
        node.publication.renew()
        await until(lambda: len(node.heard()) == 1)
        node.publication.renew()
        await turns()
        node.addresses = ("192.0.2.1", "198.51.100.1")
        node.publication.renew()
        await until(lambda: len(node.heard()) == 2)
    assert node.heard() == [(7, ("192.0.2.1",)), (7, ("192.0.2.1", "198.51.100.1"))]


async def test_node_addresses_are_republished_after_node_rejoins() -> None:
    node = FakeNode()
    node.failures = [Refused(Problem(ProblemCode.NOT_FOUND, "no such incarnation"))]
    async with running(node.publication.run):
        node.publication.renew()
        await until(lambda: bool(node.publication.last_error))
        await turns()
        assert len(node.heard()) == 1, "the next registration tells them"
        node.registered_as = Incarnation(8)
        node.publication.renew()
        await until(lambda: not node.publication.last_error)
    assert node.heard() == [(7, ("192.0.2.1",)), (8, ("192.0.2.1",))]


async def test_node_address_update_retries_with_latest_addresses_until_ipam_accepts() -> None:
    node = FakeNode()
    node.failures = [Unavailable("ipam", "nobody answers"), Refused(Problem(ProblemCode.CONFLICT, "contended"))]
    async with running(node.publication.run):
        node.publication.renew()
        await until(lambda: len(node.heard()) == 1)
        node.addresses = ("198.51.100.1",)
        await until(lambda: len(node.heard()) == 3 and not node.publication.last_error)
    assert node.heard()[-1] == (7, ("198.51.100.1",))
