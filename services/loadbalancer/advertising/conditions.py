"""Computes the status conditions of LoadBalancer pools, L2 policies and BGP objects. No I/O."""

from collections.abc import Collection, Iterator
from heapq import nsmallest
from typing import Final

from cilia.contracts.announcements import Condition
from cilia.model.allocation.index import Index
from cilia.model.balancing.warnings import describe_unused_parts
from services.loadbalancer.advertising.objects import Objects

MAX_LISTED_NAMES: Final = 3
NO_NODE: Final = "cilium.io/NoMatchingNode"
IDLE: Final = "cilia.io/Ineffective"
ANNOUNCED: Final = "cilia.io/Announced"
CONFIRMED: Final = Condition(ANNOUNCED, True, "Announced")
PENDING: Final = Condition(ANNOUNCED, False, "Pending", "the nodes have not confirmed all announcements yet")
NO_POOL: Final = ""
"""Takes the place of a pool's name for the addresses outside all pools."""
Nodes = Index[str, str, bool]
"""Key of an object -> names of nodes."""


def object_statuses(objects: Objects, matches: Nodes, conflicts: Nodes) -> Iterator[tuple[str, tuple[Condition, ...]]]:
    """Yield the key and the conditions of each object."""

    def no_node(key: str, message: str = "spec.nodeSelector matches no node") -> Condition:
        return _problem(NO_NODE, "" if matches[key] else message)

    for policy in objects.l2_policies.values():
        yield policy.key, (no_node(policy.key), _problem(IDLE, "; ".join(describe_unused_parts(policy))))
    for config in objects.cluster_configs.values():
        missing = _join_names({each.peer_config for each in config.peerings} - {"", *objects.peer_configs})
        missing = missing and f"there is no CiliumBGPPeerConfig {missing}, so the peers that use it get no session"
        lost = _join_names(conflicts[config.key])
        lost = (
            lost
            and f"it has no effect on {lost}, where another CiliumBGPClusterConfig wins because its name sorts first"
        )
        others = _problem("cilium.io/MissingPeerConfigs", missing), _problem("cilium.io/ConflictingClusterConfig", lost)
        yield config.key, (no_node(config.key), *others)
    for name, peer_config in objects.peer_configs.items():
        idle = (
            "" if objects.selected[name] else "spec.families selects no CiliumBGPAdvertisement; its peers get no route"
        )
        yield peer_config.key, (_problem(IDLE, idle),)
    used = {each.name for pairs in objects.selected.values() for _, each in pairs}
    for name, each in objects.advertisements.items():
        idle = (
            "; ".join(describe_unused_parts(each))
            if name in used
            else "no CiliumBGPPeerConfig selects this advertisement's labels"
        )
        yield each.key, (_problem(IDLE, idle),)
    for override in objects.overrides.values():
        yield (
            override.key,
            (
                no_node(
                    override.key, "no node of this name has all the BGP instances and peers that this override lists"
                ),
            ),
        )


def pool_condition(silent: Collection[str], reported: Condition, *, has_announcer: bool) -> Condition:
    """Return whether a pool is announced. It need not be: a router may have a static route.

    Args:
        silent: Services with an address from the pool that no node is configured to announce.
        reported: What the nodes report about the addresses that they should announce.
    """
    if reported.is_problem:
        return reported
    if not has_announcer:
        advice = "add a CiliumL2AnnouncementPolicy or BGP objects, or route the pool to the nodes"
        return Condition(ANNOUNCED, False, "NothingAnnounces", f"no node announces this pool's addresses; {advice}")
    if silent:
        return Condition(ANNOUNCED, False, "ServicesLeftOut", f"no node announces the address of {_join_names(silent)}")
    return reported


def unannounced_condition(addresses: Collection[str], cause: str) -> Condition:
    """Return the condition of a pool with addresses that the nodes fail to announce."""
    message = f"no node reports that it announces {_join_names(addresses)}: {cause}"
    return Condition(ANNOUNCED, False, "NotAnnounced", message, is_problem=True)


def conflict_condition(address: str, nodes: Collection[str]) -> Condition:
    """Return the condition of a pool with an address that several nodes hold on one link."""
    message = (
        f"several nodes answer for {address} ({_join_names(nodes)}), so they do not receive each other's election "
        "frames; check their links, and that the switch passes EtherType 0x88b5"
    )
    return Condition(ANNOUNCED, False, "Conflict", message, is_problem=True)


def _problem(kind: str, message: str) -> Condition:
    reason = kind.partition("/")[2] if message else "AsExpected"
    return Condition(kind, bool(message), reason, message, is_problem=bool(message))


def _join_names(names: Collection[str]) -> str:
    return ", ".join(nsmallest(MAX_LISTED_NAMES, names)) + (" and others" if len(names) > MAX_LISTED_NAMES else "")
