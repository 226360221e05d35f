"""Selects the backends that may receive new flows on a node, following kube-proxy's rules.

https://kubernetes.io/docs/reference/networking/virtual-ips/#traffic-policies

For a Service that spans clusters, the preference for local or remote clusters applies before the
preference for nearby backends.
"""

from collections.abc import Mapping
from typing import NamedTuple

from cilia.contracts.services import Affinity, Backend, BackendState, Balancing, Preference

Target = tuple[bytes, int]
"""``struct address`` of a backend, and its port in host order."""
Targets = Mapping[Target, Backend]


class Place(NamedTuple):
    """The facts about this node that its Service entries depend on."""

    node: str
    zone: str = ""
    exposes_cluster_ips: bool = False


def eligible_backends(backends: Targets, here: Place, choices: Balancing, *, is_local: bool) -> Targets:
    """Return the closest active backends or, if none is active, the terminating backends.

    Args:
        is_local: The traffic policy is Local.
    """
    if is_local:
        backends = {target: each for target, each in backends.items() if each.node == here.node}
    active = _filter_by_affinity(_filter_by_state(backends, BackendState.ACTIVE), choices.cluster_affinity)
    if not active:
        return _filter_by_affinity(_filter_by_state(backends, BackendState.TERMINATING), choices.cluster_affinity)
    return active if is_local else _apply_hints(active, here) or _preferred(active, here, choices.preference) or active


def leaving_backends(backends: Targets, here: Place) -> Targets:
    """Return the other nodes' backends that may own a connection that arrives here mid-stream.

    Terminating ones come first, because a node can stay cordoned for days.
    """
    leaving = {
        key: each for key, each in backends.items() if each.is_leaving and each.weight and each.node != here.node
    }
    return _filter_by_state(leaving, BackendState.TERMINATING) or leaving


def why_not_eligible(backend: Backend, eligible: Targets, here: Place, choices: Balancing, *, is_local: bool) -> str:
    """Return why a backend is not in ``eligible``, the result of :func:`eligible_backends`."""
    if is_local and backend.node != here.node:
        return "traffic policy is Local"
    if not backend.weight:
        return "weight is 0"
    affinity, rivals = choices.cluster_affinity, (each for each in eligible.values() if each.state is backend.state)
    if not _matches_affinity(backend, affinity) and any(_matches_affinity(each, affinity) for each in rivals):
        return f"the service's affinity is {affinity}"
    if backend.state is BackendState.TERMINATING:
        return "other backends are active"
    return "other backends are closer" if backend.state is BackendState.ACTIVE else backend.state.value


def _filter_by_state(backends: Targets, state: BackendState) -> Targets:
    return {target: each for target, each in backends.items() if each.state is state and each.weight}


def _matches_affinity(backend: Backend, affinity: Affinity) -> bool:
    return affinity is (Affinity.REMOTE if backend.cluster else Affinity.LOCAL)


def _filter_by_affinity(backends: Targets, affinity: Affinity) -> Targets:
    if affinity is Affinity.NONE:
        return backends
    return {target: each for target, each in backends.items() if _matches_affinity(each, affinity)} or backends


def _apply_hints(active: Targets, here: Place) -> Targets:
    """Return the backends that topology hints assign to this node.

    Backends in other clusters have no hints. Those in this node's zone are included if zone hints
    select a backend of the local cluster.
    """
    hinted, own = {}, {target: each for target, each in active.items() if not each.cluster}
    if (first := next(iter(own.values()), None)) and not (first.for_nodes or first.for_zones):
        return {}
    if all(each.for_nodes for each in own.values()):
        hinted = {target: each for target, each in own.items() if here.node in each.for_nodes}
    if not hinted and all(each.for_zones for each in own.values()):
        hinted = {target: each for target, each in own.items() if here.zone in each.for_zones}
        if hinted:
            hinted |= {target: each for target, each in active.items() if each.cluster and each.zone == here.zone}
    return hinted


def _preferred(active: Targets, here: Place, preference: Preference) -> Targets:
    close = {}
    if preference is Preference.SAME_NODE:
        close = {target: each for target, each in active.items() if each.node == here.node}
    if not close and preference and here.zone:
        close = {target: each for target, each in active.items() if each.zone == here.zone}
    return close
