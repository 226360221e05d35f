"""The direction of a flow's connection, from the point of view of the node that saw the packet."""

from typing import Final

from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow, FlowKind

ALL_KINDS: Final = tuple(FlowKind)
"""All kinds of flow event. In a filter with exactly these ``kinds``, ``direction`` means the
direction of the connection (:func:`has_direction`). Agents compute the stream name from the
filter, so a separate field would take two releases.
"""
_OUTWARD_HOOKS: Final = frozenset({"from-pod", "to-overlay", "to-uplink"})


def traffic_direction(flow: Flow) -> Direction:
    """Return egress if the local end opened the connection, and ingress if it accepted it.

    A packet between two local pods counts for the side whose policy decided. Without a verdict it
    counts for the receiver if it was delivered, and for the sender if it was dropped.
    """
    if flow.direction is not None:
        return flow.direction
    if flow.dns is not None:  # only the client's node reports a lookup
        return Direction.EGRESS
    is_delivered = flow.kind is not FlowKind.DROP and bool(flow.destination_id or flow.next_hop == "pod")
    is_at_sender = not is_delivered and (flow.hook in _OUTWARD_HOOKS or bool(flow.source_id))
    return Direction.of(is_at_sender != flow.is_reply)


def has_direction(flow: Flow, direction: Direction | None) -> bool:
    """Return True if a flow's connection has the given direction; None matches both directions.

    A flow that carries both an egress and an ingress verdict has both directions.
    """
    return direction is None or flow.egress is not None or direction is traffic_direction(flow)
