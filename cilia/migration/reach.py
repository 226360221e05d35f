"""Finds the ipBlocks that match other pods or nodes than they do in Cilium."""

from collections.abc import Iterator, Mapping, Sequence
from ipaddress import ip_network
from typing import Any, Final

from cilia.contracts.migration import MigrationFinding, Support
from cilia.contracts.pod_pools import PodPoolSpec
from cilia.manifests.documents import Field
from cilia.migration.fields import source_of, subject_of
from cilia.migration.parsed import parse_valid
from cilia.migration.workloads import configured_pools, node_addresses
from cilia.model.balancing import parse as balancing
from cilia.model.policy.engine.rules import Block, Prefix, Rule, Spec, within
from cilia.model.policy.engine.selectors import tests_only_cluster
from cilia.model.policy.language import parse as policies

_USUAL_POD_NETWORK: Final = "10.244.0.0/16"


def check_reach(objects: Sequence[Field], values: Mapping[str, Any]) -> Iterator[MigrationFinding]:
    """Yield a finding for each such object."""
    for at, detail in _check_blocks(objects, values):
        yield MigrationFinding(Support.UNSUPPORTED, subject_of(at), detail, source_of(at))


def _check_blocks(objects: Sequence[Field], values: Mapping[str, Any]) -> Iterator[tuple[Field, str]]:
    cidrs = [cidr for pool in configured_pools(values).values() for cidr in pool.cidrs] or [_USUAL_POD_NETWORK]
    for _, pool in parse_valid(objects, (PodPoolSpec.kind,), balancing.parse_object):
        cidrs += pool.spec.cidrs if isinstance(pool.spec, PodPoolSpec) else ()
    pods = {ip_network(cidr): "pods" for cidr in cidrs}
    nodes = {ip_network(each): "the node" for each in node_addresses(objects) if not values.get("policyCIDRMatchMode")}
    for at, parsed in parse_valid(objects, ("NetworkPolicy",), policies.parse_object):
        for spec, rule in ((one, each) for one in parsed.policy.specs for each in one.rules):
            for block in (each.block for each in rule.peers or () if each.block):
                users = nodes if _allows_all_pods(spec, rule) else pods | nodes
                if prefix := next((each for each in users if _touches(block, each)), None):
                    text = f"unlike in Cilium, the ipBlock {block.cidr} allows {users[prefix]} in {prefix}"
                    yield at, f"{text}; exclude these addresses, or use a CiliumNetworkPolicy"


def _touches(block: Block, prefix: Prefix) -> bool:
    return block.holds(prefix) or within(block.cidr, prefix)


def _allows_all_pods(spec: Spec, rule: Rule) -> bool:
    """Return True if a spec allows every pod on the ports of a rule anyway."""
    others = (each for each in spec.rules if each.egress == rule.egress and each.ports in (None, rule.ports))
    return any(each.peers is None or any(map(tests_only_cluster, each.peers)) for each in others)
