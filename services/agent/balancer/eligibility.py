"""Eligibility: the backends that get new flows on one node, by kube-proxy's rules.

https://kubernetes.io/docs/reference/networking/virtual-ips/#traffic-policies
"""

from collections.abc import Mapping
from typing import NamedTuple

from cilia.contracts.services import Backend, BackendState, Preference

Target = tuple[bytes, int]
"""``struct address`` of a backend, and its port in host order."""
Targets = Mapping[Target, Backend]


class Place(NamedTuple):
    """Place of this node in the topology."""

    node: str
    zone: str = ""


def eligible_backends(backends: Targets, here: Place, preference: Preference, *, is_local: bool) -> Targets:
    """Return the active backends that are closest, or else those that terminate and still serve.

    Args:
        is_local: The traffic policy is Local.
    """
    if is_local:
        backends = {target: each for target, each in backends.items() if each.node == here.node}
    active = _in_state(backends, BackendState.ACTIVE)
    if not active:
        return _in_state(backends, BackendState.TERMINATING)
    return active if is_local else _hinted(active, here) or _preferred(active, here, preference) or active


def why_not_eligible(backend: Backend, here: Place, *, is_local: bool) -> str:
    """Return why :func:`eligible_backends` left a backend out."""
    if is_local and backend.node != here.node:
        return "traffic policy is Local"
    if not backend.weight:
        return "weight is 0"
    if backend.state is BackendState.TERMINATING:
        return "others are active"
    return "others are closer" if backend.state is BackendState.ACTIVE else backend.state.value


def _in_state(backends: Targets, state: BackendState) -> Targets:
    return {target: each for target, each in backends.items() if each.state is state and each.weight}


def _hinted(active: Targets, here: Place) -> Targets:
    hinted = {}
    if all(each.for_nodes for each in active.values()):
        hinted = {target: each for target, each in active.items() if here.node in each.for_nodes}
    if not hinted and all(each.for_zones for each in active.values()):
        hinted = {target: each for target, each in active.items() if here.zone in each.for_zones}
    return hinted


def _preferred(active: Targets, here: Place, preference: Preference) -> Targets:
    close = {}
    if preference is Preference.SAME_NODE:
        close = {target: each for target, each in active.items() if each.node == here.node}
    if not close and preference and here.zone:
        close = {target: each for target, each in active.items() if each.zone == here.zone}
    return close
