"""Tests that no packet is misrouted by a conntrack entry that belongs to another flow."""

from laboratory.datapath.packets import tcp
from laboratory.datapath.rig import (
    EGRESS,
    INGRESS,
    POD_PROGRAMS,
    TC_ACT_REDIRECT,
    A,
    B,
    node,
    populate,
)


def test_conntrack_entry_of_different_flow_is_not_used() -> None:
    with node(programs=POD_PROGRAMS) as here:
        populate(here)
        here.allow(A, EGRESS)
        here.allow(B, INGRESS)
        here.run("from_pod", tcp(A, B), "lxc1")
        here.run("from_pod", tcp(A, B, 40001), "lxc1")
        entries = dict(here.flows.items())
        one, other = entries.values()
        assert one.generation != other.generation
        first, second = entries
        here.flows.update(first, other)
        here.events()
        assert here.run("from_pod", tcp(A, B, first.port[0], flags="PA"), "lxc1").retval == TC_ACT_REDIRECT
        assert len(here.events()) == 1  # decided anew
        assert here.run("from_pod", tcp(A, B, second.port[0], flags="PA"), "lxc1").retval == TC_ACT_REDIRECT
        assert here.events() == []
