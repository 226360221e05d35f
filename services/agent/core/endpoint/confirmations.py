"""Finds the nodes that must confirm a pod's identity, and requests their confirmations."""

import logging
from collections.abc import Collection, Iterable
from typing import Final

from cilia.bus import Bus
from cilia.bus.rpc.fanout import Fanout
from cilia.contracts.agent import AGENT_ADDRESSES_WAIT, AwaitAddresses
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.messages import Empty
from cilia.contracts.realisation import POLICY_KNOWN, ConfirmingNodes, WaitKnown
from cilia.runtime.errors import Failure, Refused, Unavailable
from services.agent.core.endpoint.publication import RESPONSE_MARGIN_SECONDS
from services.agent.core.endpoint.store import Pod

log = logging.getLogger(__name__)

LIST_SECONDS: Final = 1.0
CONFIRM_SECONDS: Final = 2.0


async def list_confirming_nodes(
    bus: Bus, pod: Pod, revision: Revision, previous_labels: Iterable[tuple[str, ...]]
) -> ConfirmingNodes | None:
    """Return the nodes that must confirm a pod; None if the policy component does not respond.

    Args:
        revision: Revision of the pod's row.
        previous_labels: The label sets that other nodes may still associate with its addresses.
    """
    request = WaitKnown(pod.identity, revision, 0.0, list_confirming=True, previous_labels=tuple(previous_labels))
    try:
        return await bus.call(POLICY_KNOWN, request, timeout=LIST_SECONDS)
    except (Refused, Unavailable) as error:
        log.info("failed to find the nodes whose policies restrict endpoint %s: %s", pod.full_name, error)
        return None


async def request_confirmations(bus: Bus, pod: Pod, revision: Revision, nodes: Collection[NodeName]) -> set[NodeName]:
    """Return those of some nodes that apply the right rules to a pod's addresses.

    Args:
        revision: The first revision whose resolved policy includes the pod's identity.
    """
    addresses = tuple(filter(None, pod.addresses))
    request = AwaitAddresses(addresses, pod.identity, CONFIRM_SECONDS - RESPONSE_MARGIN_SECONDS, revision)
    confirmed = set[NodeName]()

    def report(node: NodeName, outcome: Empty | Failure) -> None:
        if isinstance(outcome, Empty):
            confirmed.add(node)

    await Fanout(bus, AGENT_ADDRESSES_WAIT, request, has_short_slices=True).stream(
        sorted(nodes), CONFIRM_SECONDS, report
    )
    return confirmed
