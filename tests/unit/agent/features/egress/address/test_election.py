"""The order in which gateways get a floating address, on a simulated link."""

from itertools import product

import pytest

from services.agent.features.egress.address.election import DRAINING, GatewayElection, Rank, gateway_candidate, node_id
from services.agent.features.l2.rank import ConnectionState
from tests.unit.agent.features.l2.link import Link, addresses

ADDRESSES = addresses(3)


class Gateways(Link):
    """Each gateway is a letter. A view lists a group's gateways, with drained ones in capitals."""

    def __init__(self, view="abc"):
        super().__init__((), ())
        for name in view:
            self.tell(name, view)
        self.run(3)

    def tell(self, name, view):
        ranks = {node_id("test", each.lower()): Rank(each.isupper(), at) for at, each in enumerate(view)}
        self.wanted.setdefault(name, {}).update(dict.fromkeys(ADDRESSES, ranks))
        if name not in self.nodes:
            own = gateway_candidate(node_id("test", name), 2)
            self.nodes[name] = GatewayElection(own, self.wanted[name], self.now, ())
        self.nodes[name].set_connection_state(ConnectionState.CONNECTED if name in view else DRAINING)
        self.nodes[name].mark_changed(ADDRESSES)

    def holder_after(self, seconds):
        self.run(seconds)
        (name,) = {self.holders()[each] for each in ADDRESSES}
        return name


def test_address_follows_the_order_of_names_through_failures_and_a_return():
    link = Gateways()
    assert set(link.gains) == {"a"}
    for dead, heir in ("ab", "bc"):
        del link.nodes[dead]
        assert link.holder_after(1.4) == heir
    link.tell("a", "abc")
    assert link.holder_after(0.1) == "a"


@pytest.mark.parametrize(("view", "holder"), [("Abc", "b"), ("ABc", "c"), ("ABC", "a"), ("aBc", "a")])
def test_drained_gateway_is_the_last_resort(view, holder):
    link = Gateways()
    for name in "abc":
        link.tell(name, view)
    assert link.holder_after(0.5) == holder


def test_gateways_with_different_policies_never_leave_an_address_free_or_pass_it_around():
    views = ("ab", "Ab", "aB", "AB")
    for first, second in product((*views, "a"), (*views, "b")):
        link = Gateways("ab")
        link.tell("a", first)
        link.tell("b", second)
        link.run(1)
        link.run(2)
        assert not link.gains, (first, second)
        assert any(each.held for each in link.nodes.values()), (first, second)


def test_survivor_of_two_holders_corrects_the_neighbours():
    link = Gateways("ab")
    link.tell("b", "b")
    link.run(3)
    link.cache = dict.fromkeys(ADDRESSES, "a")
    del link.nodes["a"]
    assert link.holder_after(1.4) == "b"
