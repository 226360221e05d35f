"""Tests the agent's writes to a full ipcache map."""

from collections.abc import Iterator

import pytest

from laboratory.datapath.packets import tcp
from laboratory.datapath.rig import (
    EGRESS,
    OTHER_NODE,
    POD_PROGRAMS,
    SIZES,
    TC_ACT_REDIRECT,
    TC_ACT_SHOT,
    A,
    Node,
    R,
    node,
    populate,
)
from services.agent.base.address import Prefix, ip_to_int, ipv4_to_int
from services.agent.core.ipcache.location import Location
from services.agent.core.ipcache.maps import IpcacheMap
from services.agent.core.ipcache.revisions import AddressRevisions

FIRST, SECOND, THIRD = (Prefix(ip_to_int(f"10.9.0.{last}")) for last in (1, 2, 3))


@pytest.fixture
def here() -> Iterator[Node]:
    """Room for two entries more than the rig's own."""
    with node(max_entries=SIZES | {"cilia_ipcache": 64}, programs=POD_PROGRAMS) as made:
        populate(made)
        for last in range(64 - 2 - len(made.ipcache.items())):
            made.locate(f"10.8.0.{last}", 2000)
        yield made


@pytest.fixture
def maps(here: Node) -> Iterator[IpcacheMap]:
    revisions = AddressRevisions(here.objects)
    made = IpcacheMap(here.objects, revisions)
    yield made
    made.close()
    revisions.close()


def test_deletions_free_ipcache_space_for_additions_in_same_batch(maps: IpcacheMap) -> None:
    maps.write({FIRST: Location(5001), SECOND: Location(5002)})
    maps.write({THIRD: Location(5003), FIRST: None})
    held = maps.read()
    assert (FIRST in held, held[SECOND], held[THIRD]) == (False, Location(5002), Location(5003))


def test_partial_write_to_full_ipcache_applies_to_established_flows(here: Node, maps: IpcacheMap) -> None:
    here.allow(A, EGRESS, identity=R.identity)
    assert here.run("from_pod", tcp(A, R), "lxc1").retval == TC_ACT_REDIRECT
    moved = {Prefix(ip_to_int(R.address)): Location(R.identity + 1, ipv4_to_int(OTHER_NODE))}
    more = {FIRST: Location(1), SECOND: Location(2), THIRD: Location(3)}
    result = maps.write(moved | more)
    assert "full: 64 entries" in result.full
    assert result.left == {THIRD}
    assert here.run("from_pod", tcp(A, R), "lxc1").retval == TC_ACT_SHOT
