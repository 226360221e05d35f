"""Parses entities, the predefined groups of peers such as ``host`` and ``world``."""

from typing import Final

from cilia.manifests.documents import Field
from cilia.model.policy.engine.gateways import ALL_REPLICAS
from cilia.model.policy.engine.rules import NAMESPACED, RESERVED, Clusters, Operator, Requirement, Selector

_ALL: Final = "all"
_NODE_ENTITIES: Final = ("host", "remote-node", "init", "ingress", "health", "unmanaged", "kube-apiserver")
_ENTITY_MEMBERS: Final[dict[str, tuple[str, ...]]] = {
    "none": (),
    "world": ("world", "world-ipv4", "world-ipv6"),
    "world-ipv4": ("world-ipv4",),
    "world-ipv6": ("world-ipv6",),
    "cluster": _NODE_ENTITIES,
    "cluster-mesh": _NODE_ENTITIES,
    **{name: (name,) for name in _NODE_ENTITIES},
}
ENTITIES: Final = (_ALL, *_ENTITY_MEMBERS)
_LOCAL_PODS: Final = Selector((NAMESPACED,), clusters=Clusters.LOCAL)


def read_entities(at: Field) -> tuple[Selector, ...] | None:
    """Return the selectors of a list of entities; None if ``all`` is among them."""
    names = [item.one_of(ENTITIES) for item in at.items()]
    if _ALL in names:
        return None
    selectors = [_select_reserved(member) for name in names for member in _ENTITY_MEMBERS[name]]
    if "cluster" in names:
        selectors.append(_LOCAL_PODS)
    if "cluster-mesh" in names:
        selectors.append(Selector((NAMESPACED,), clusters=Clusters.ALL))
    if "ingress" in names and any(each.requirements == (NAMESPACED,) for each in selectors):
        selectors.append(ALL_REPLICAS)  # the rule names the gateways, which `cluster` alone does not
    return tuple(dict.fromkeys(selectors))


def _select_reserved(name: str) -> Selector:
    return Selector((Requirement(RESERVED, name, Operator.EXISTS),))


WORLD: Final = tuple(map(_select_reserved, _ENTITY_MEMBERS["world"]))
"""Selectors of the entity ``world``."""
