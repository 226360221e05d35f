"""Applies the limits that the policy component checks when it admits policies.

The policies are loaded into the real engine, with the pods that the objects describe and with one
pod for each policy's own selector. Limits of a whole node need Pods that have a ``nodeName``.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence, Set
from typing import Any

from cilia.abi.enums import PolicyLimit
from cilia.contracts.identities import Numbering, prefix_range
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.migration import MigrationFinding, Support
from cilia.manifests.documents import Field
from cilia.migration.conflicts import find_conflicts
from cilia.migration.fields import source_of, subject_of
from cilia.migration.parsed import parse_valid
from cilia.migration.workloads import Workloads, implied_pod
from cilia.model.name_capacity import NameCapacity, NodePatterns, TooManyNames
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import IdentityPut, PolicyPut
from cilia.model.policy.engine.layer7 import capacity_problem, listeners_in, standalone_entries
from cilia.model.policy.engine.names import names_by_spec
from cilia.model.policy.engine.options import Options
from cilia.model.policy.engine.reserved import labels_of_prefix
from cilia.model.policy.engine.rules import Policy
from cilia.model.policy.language.parse import KINDS, parse_object


def check_admission(
    objects: Sequence[Field], values: Mapping[str, Any], workloads: Workloads
) -> Iterator[MigrationFinding]:
    """Yield a finding for each valid object that a cluster with these Helm values would refuse."""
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
