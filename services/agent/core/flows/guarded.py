"""Keeps a node's guarded flows out of the record. No I/O.

The data plane reports such a flow if the host policy allows it too. Previews would then claim that
a stricter policy cuts it.
"""

from collections.abc import Sequence
from typing import Final

from cilia.abi.structs import Event
from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow, FlowKind
from cilia.contracts.host_policy import GuardedFlow, PeerClass, find_guard
from cilia.contracts.identities import is_pod, is_remote_node
from cilia.contracts.ids import Identity
from cilia.contracts.protocols import ICMP_ANSWERS
from services.agent.core.flows.sides import is_host_verdict

_CLASSES: Final = PeerClass.NODES, PeerClass.PODS, PeerClass.LOCAL_PODS


def is_guarded(guards: Sequence[GuardedFlow], event: Event, flow: Flow) -> bool:
    """Return True for a verdict of the host policy on a connection that no rule could deny."""
    if flow.kind is not FlowKind.VERDICT or not is_host_verdict(event):
        return False
    egress, port = flow.direction is Direction.EGRESS, flow.destination_port
    if flow.is_reply:
        port = ICMP_ANSWERS.get(event.protocol, {}).get(port, flow.source_port)
    peer = egress != flow.is_reply
    identity, address = Identity(event.identity[peer]), flow.destination if peer else flow.source
    memberships = is_remote_node(identity), is_pod(identity), event.endpoint[peer]
    classes = {each for each, is_member in zip(_CLASSES, memberships, strict=True) if is_member}
    return bool(find_guard(guards, egress=egress, protocol=event.protocol, port=port, address=address, classes=classes))
