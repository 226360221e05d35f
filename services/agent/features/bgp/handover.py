"""Checks that other nodes have sessions with a leaving node's routers before it withdraws routes.

A cordon does not mean that the node will stop, and admins cordon entire node pools. So the
configuration of the other nodes is not enough: they may be dead, or unknown to the routers.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from cilia.bus import Bus
from cilia.contracts.bgp import AGENT_BGP_PEERS, ESTABLISHED, BgpPeers
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.runtime.errors import Refused, Unavailable

RESPONSE_SECONDS: Final = 2.0


async def can_hand_over(bus: Bus, own: BgpPeers, substitutes: Iterable[NodeName], *, is_drained: bool) -> bool:
    """Return True if each of this node's connected routers gets routes from a substitute.

    For a drained node, any router is enough.
    """
    routers = {each.address for each in own.peers if each.state == ESTABLISHED}
    for node in substitutes:
        with suppress(Refused, Unavailable):
            response = await bus.call_node(node, AGENT_BGP_PEERS, Empty(), timeout=RESPONSE_SECONDS)
            served = {each.address for each in response.peers if each.state == ESTABLISHED and each.advertised}
            routers -= served
            if not routers or (is_drained and served):
                return True
    return False
