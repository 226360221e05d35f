"""Tests that the block of a deleted node is closed, but only while it can have no other user."""

import pytest

from cilia.contracts.identities import PREFIX_SCOPE
from cilia.contracts.tables import Node, Pool, PrefixRow
from services.agent.base.address import cidr_of
from services.agent.core.ipcache.closed_blocks import CLOSED
from services.agent.core.ipcache.desired import Ipcache

BLOCK = "10.0.2.0/24"


def ipcache_with(**blocks):
    ipcache = Ipcache("here", "192.0.2.1")
    ipcache.set_pools([Pool("10.0.0.0/16", 24)])
    grant(ipcache, **blocks)
    return ipcache


def grant(ipcache, **blocks):
    ipcache.feed_nodes({name: Node(name, "192.0.2.2", pod_cidrs=(cidr,)) for name, cidr in blocks.items()}, ())


def closed(ipcache):
    return sorted(cidr_of(prefix) for prefix, each in ipcache.desired.items() if each == CLOSED)


@pytest.fixture
def ipcache():
    ipcache = ipcache_with(here="10.0.1.0/24", gone=BLOCK)
    ipcache.feed_prefixes({"10.0.2.8/30": PrefixRow(PREFIX_SCOPE + 1)}, ())
    ipcache.feed_nodes({}, ["gone", "here"])
    return ipcache


def test_cidr_rule_does_not_unblock_deleted_nodes_pod_cidr(ipcache):
    assert closed(ipcache) == [BLOCK, "10.0.2.8/30"]


@pytest.mark.parametrize("node", ["here", "other"])
@pytest.mark.parametrize("cidr", [BLOCK, "10.0.2.64/26", "10.0.0.0/22"])
def test_overlapping_allocation_unblocks_deleted_nodes_pod_cidr(ipcache, node, cidr):
    restarted = ipcache_with(**{node: cidr})
    restarted.close_lost_blocks(ipcache.desired)
    grant(ipcache, **{node: cidr})
    assert closed(ipcache) == closed(restarted) == []


@pytest.mark.parametrize("pool", [Pool("10.1.0.0/16", 24), Pool("10.0.0.0/16", 24, excluded=(BLOCK,))])
def test_deleted_nodes_pod_cidr_is_unblocked_if_outside_all_ipam_pools(ipcache, pool):
    ipcache.set_pools([pool])
    assert closed(ipcache) == []


def test_restarted_agent_blocks_pod_cidrs_of_deleted_nodes(ipcache):
    grant(ipcache, stays="10.0.3.0/24", goes="10.0.4.0/24")
    restarted = ipcache_with(stays="10.0.3.0/24")
    restarted.close_lost_blocks(ipcache.desired)
    assert closed(restarted) == [BLOCK, "10.0.4.0/24"]
