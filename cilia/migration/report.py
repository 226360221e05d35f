"""Builds the migration report from the findings about Kubernetes objects and Helm values."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from ipaddress import ip_network
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from cilia.abi.enums import PolicyLimit
from cilia.contracts.identities import Numbering, prefix_range
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.migration import MigrationFinding, MigrationReport, Support
from cilia.contracts.pod_pools import PodPoolSpec
from cilia.manifests.documents import Field
from cilia.migration.conflicts import find_conflicts
from cilia.migration.fields import source_of, subject_of
from cilia.migration.gateways import check_gateways
from cilia.migration.labels import describe_omitted_keys
from cilia.migration.objects import check_objects, list_objects
from cilia.migration.parsed import parse_valid
from cilia.migration.services import check_external_ips
from cilia.migration.values.convert import convert
from cilia.migration.values.given import Installation
from cilia.migration.workloads import Workloads, configured_pools, implied_pod, node_addresses
from cilia.model.balancing import parse as balancing
from cilia.model.name_capacity import NameCapacity, NodePatterns, TooManyNames
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import IdentityPut, PolicyPut
from cilia.model.policy.engine.layer7 import capacity_problem, listeners_in, standalone_entries
from cilia.model.policy.engine.names import names_by_spec
from cilia.model.policy.engine.options import Options
from cilia.model.policy.engine.reserved import labels_of_prefix
from cilia.model.policy.engine.rules import Block, Policy, Prefix, Rule, Spec, within
from cilia.model.policy.engine.selectors import tests_only_cluster
from cilia.model.policy.language import parse as policies
from cilia.model.policy.language.parse import KINDS, parse_object

_USUAL_POD_NETWORK: Final = "10.244.0.0/16"


class Cluster(NamedTuple):
    """An installation of Cilium, and the objects that it serves."""

    installation: Installation | None
    documents: Sequence[Field]
    unread: Sequence[MigrationFinding] = ()
    """Findings about input that could not be read."""


def build_report(clusters: Iterable[Cluster], *, pod_networks: Sequence[str] = ()) -> MigrationReport:
    """Return the report, with the worst findings first.

    Args:
        pod_networks: Networks that override those in Cilium's values.
    """
    owners, values = defaultdict[MigrationFinding, list[str]](list), {}
    for installation, documents, unread in clusters:
        objects, own = list_objects(documents), {}
        findings = [*unread]
        if installation:
            if installation.given or not installation.missing:
                converted = convert(installation, objects, pod_networks)
                findings += converted.findings.values()
                own = values[installation.source] = converted.values
            findings += installation.missing
        for each in dict.fromkeys((*_check_all(objects, own), *findings)):
            owners[each] += [installation.source] if installation else []
    order = list(Support)
    found = (replace(each, installations=tuple(names)) for each, names in owners.items())
    return MigrationReport(tuple(sorted(found, key=lambda each: order.index(each.support))), values)


def _check_all(objects: Sequence[Field], values: Mapping[str, Any]) -> list[MigrationFinding]:
    """Check objects alone and together. A joint finding replaces an object's "unchanged"."""
    workloads = Workloads(objects, values)
    joint = [
        *(each for check in (check_admission, check_gateways) for each in check(objects, values, workloads)),
        *check_reach(objects, values),
        *check_external_ips(objects, values),
        *describe_omitted_keys(workloads.omitted_keys),
    ]
    subjects = {each.subject for each in joint}
    return joint + [
        each for each in check_objects(objects) if each.support is not Support.UNCHANGED or each.subject not in subjects
    ]


def check_admission(
    objects: Sequence[Field], values: Mapping[str, Any], workloads: Workloads
) -> Iterator[MigrationFinding]:
    """Yield a finding for each valid object that a cluster with these Helm values would refuse.

    The policies are loaded into the real engine, with the pods that the objects describe and with
    one pod for each policy's own selector. Limits of a whole node need Pods that have a
    ``nodeName``.
    """
    for at, reason in (*_check_policies(objects, workloads), *find_conflicts(objects, values, workloads)):
        yield MigrationFinding(Support.UNSUPPORTED, subject_of(at), f"it is rejected: {reason}", source_of(at))


def _check_policies(objects: Sequence[Field], workloads: Workloads) -> Iterator[tuple[Field, str]]:
    names, sources, policies = NameCapacity(), dict[str, Field](), dict[str, Policy]()
    for at, parsed in parse_valid(objects, KINDS, parse_object):
        if problem := _check_alone(parsed.policy, names):
            yield at, problem
        else:
            sources[parsed.key], policies[parsed.key] = at, parsed.policy
    if policies:
        engine, groups = _load_engine([*policies.values()], workloads)
        problems = (each for node, subjects in groups for each in _check_together(engine, node, subjects, names))
        yield from ((sources[key], problem) for key, problem in dict(problems).items())


def _check_alone(policy: Policy, names: NameCapacity) -> str:
    try:
        names.forecast([policy.key], names_by_spec(policy), {})
    except TooManyNames as error:
        return error.reason
    listeners = (listeners_in([standalone_entries(policy, spec)]) for spec in policy.specs)
    return next(filter(None, (capacity_problem(frozenset(), each) for each in listeners)), "")


def _check_together(
    engine: Engine, node: NodeName, subjects: Set[Identity], names: NameCapacity
) -> Iterator[tuple[str, str]]:
    """Yield a policy's key and the reason, for each limit that some pods of one node exceed."""
    keys = {subject: found for subject in subjects if (found := {key for key, _ in engine.specs_of(subject)})}
    if not keys:
        return
    for subject, own in keys.items():
        if problem := capacity_problem(frozenset(), engine.listeners_of(subject)):
            yield min(own & engine.layer7_policies), f"{problem} (other policies for the same pods count too)"
    patterns = NodePatterns(frozenset(), frozenset(map(engine.names_of, keys)))
    try:
        names.forecast(set[str]().union(*keys.values()), (), {node: patterns})
    except TooManyNames as error:
        yield error.policy, error.reason
    entries = sum(map(engine.size, set(subjects).union(*map(engine.shared_sets_of, subjects))))
    if entries > (limit := int(PolicyLimit.ENTRIES)):
        reason = f"{node} would need {entries:,} policy map entries for its pods' policies, but the map holds {limit:,}"
        yield min(keys[max(keys, key=engine.size)]), f"{reason}; raise the agent's setting maps.policy"


def _load_engine(
    policies: Sequence[Policy], workloads: Workloads
) -> tuple[Engine, list[tuple[NodeName, set[Identity]]]]:
    """Return the engine, and the groups of identities that are known to share a node."""
    implied = [implied_pod(spec.subject) for each in policies for spec in each.specs]
    pods = [(pod.node, workloads.identity_of(pod)) for pod in workloads.pods + implied if not pod.uses_host_network]
    identities = dict(
        zip(dict.fromkeys(labels for _, labels in pods), map(Identity, Numbering().numbers), strict=False)
    )
    prefixes = {labels_of_prefix(prefix) for policy in policies for prefix in policy.prefixes if prefix.prefixlen}
    peers = identities | dict(zip(prefixes, map(Identity, prefix_range()), strict=False))
    engine = Engine(Options(cluster=workloads.cluster, probes_pass=True))
    engine.load([*map(PolicyPut, policies), *(IdentityPut(number, labels) for labels, number in peers.items())])
    groups = defaultdict[tuple[str, int], set[Identity]](set)
    for node, labels in pods:
        if (number := identities.get(labels)) is not None and number in engine.subjects:
            groups[(node, 0) if node else ("a node", number)].add(number)
    return engine, [(NodeName(node), subjects) for (node, _), subjects in groups.items()]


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
