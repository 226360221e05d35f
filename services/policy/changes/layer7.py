"""Rejects HTTP and TLS rules if their nodes lack Envoy, or if they use another namespace's secret.

Such a rule would allow no traffic. Rejecting it protects the user from that outage; security does
not depend on it.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import msgspec

from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.tables import Node
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.layer7 import OVERFLOW_TEXT
from cilia.model.policy.engine.rules import Policy
from cilia.model.policy.engine.secret_scope import find_foreign_secret
from cilia.model.policy.language.http_warnings import overlap_warnings
from cilia.runtime.concurrency.time_slice import run_sync
from cilia.runtime.errors import Refused
from cilia.store.kvstore import Txn, get
from services.policy.changes.reading import ParsedPolicies
from services.policy.resolution.informer import PolicyInformer

_NODE_DECODER: Final = msgspec.json.Decoder(Node)
_MAX_SINGLE_READS: Final = 64
"""Up to this many nodes are read by key, instead of with a range request."""
_NAMED_NODES: Final = 3
Warnings = Mapping[str, tuple[str, ...]]


async def admit_layer7(informer: PolicyInformer, read: ParsedPolicies, is_forced: bool) -> Warnings:
    """Return the warnings about the policies of a request, by key.

    Args:
        is_forced: Accept them all. Shadow policies and unchanged policies are always accepted.

    Raises:
        Refused: Another policy cannot be enforced.
    """
    current = informer.resolver.current
    if not read.policies or not (current().layer7_policies or any(each.has_layer7 for each in read.policies)):
        return {}
    found = await informer.turns.run(lambda: _check_policies(informer, read.policies))
    await _check_nodes(informer, found.values())
    for policy, row in zip(read.policies, read.rows, strict=True):
        stored, problems = informer.stored.get(policy.key), found[policy.key].problems
        if problems and not (is_forced or policy.shadow or (stored and stored.row.document == row.document)):
            reason = f"{policy.key}: {problems[0].message}; --allow-unenforced stores the policy anyway"
            raise Refused(msgspec.structs.replace(problems[0], message=reason))
    return {key: each.texts for key, each in found.items()}


async def stored_layer7_warnings(informer: PolicyInformer, keys: Collection[str]) -> Warnings:
    """Return the warnings about enforced policies, by key."""
    current = informer.resolver.current
    wanted = [key for key in keys if key in current().layer7_policies]
    if not wanted:
        return {}

    def examine() -> dict[str, _CheckResults]:
        engine = current()
        found = {key: _check_policies(informer, [engine.policy(key)])[key] for key in wanted}
        for each in found.values():
            distinct = engine.distinct_by_names(each.subjects)
            if not all(rules.rules for some in set(map(engine.listeners_of, distinct)) for _, rules in some):
                each.warnings += (f"a port of the selected pods allows no requests, because {OVERFLOW_TEXT}",)
        return found

    found = await informer.turns.run(examine)
    await _check_nodes(informer, found.values())
    return {key: each.texts for key, each in found.items()}


@dataclass(slots=True)
class _CheckResults:
    """The results of the checks for one policy."""

    path: str
    """Its first rule with HTTP or TLS rules; empty if there is none."""
    subjects: Set[Identity]
    nodes: Set[NodeName]
    problems: list[Problem]
    warnings: tuple[str, ...]

    @property
    def texts(self) -> tuple[str, ...]:
        return (*(each.message for each in self.problems), *self.warnings)


def _check_policies(informer: PolicyInformer, policies: Sequence[Policy]) -> dict[str, _CheckResults]:
    engine, found = informer.resolver.current(), {}
    warnings = overlap_warnings(policies, engine)
    for policy in policies:
        specs = [spec for spec in policy.specs if any(rule.layer7 for rule in spec.rules)]
        subjects = {each for spec in specs for each in engine.select(spec.subject) if each in engine.subjects}
        found[policy.key] = _CheckResults(
            next((rule.path for spec in specs for rule in spec.rules if rule.layer7), ""),
            subjects,
            run_sync(informer.nodes.nodes_with(subjects)),
            list(_check_secrets(engine, policy)),
            warnings.get(policy.key, ()),
        )
    return found


def _check_secrets(engine: Engine, policy: Policy) -> Iterator[Problem]:
    """Yield the problem of the first rule with a foreign secret."""
    for rule in (rule for spec in policy.specs for rule in spec.rules):
        if secret := find_foreign_secret(policy.key, rule, engine.options.shared_secret_namespaces):
            text = (
                f"{rule.path}.toPorts: the rule allows nothing, because the secret {secret} is in another namespace; "
                f"move it to the policy's namespace, or add {secret.namespace} to the policy component's setting "
                "shared_secret_namespaces; until then, a rule with authentication, originatingTLS, trustedCA or a "
                "header action denies its peers on its ports, and with toFQDNs all external addresses"
            )
            yield Problem(ProblemCode.INVALID, text, f"{rule.path}.toPorts", str(secret))
            return


async def _check_nodes(informer: PolicyInformer, findings: Collection[_CheckResults]) -> None:
    """Add a problem if a node of the subjects lacks Envoy or, without subjects, all nodes do."""
    proxied = [each for each in findings if each.path]
    if not proxied:
        return
    names = {node for each in proxied for node in each.nodes} if all(each.nodes for each in proxied) else set()
    nodes = await _read_nodes(informer, names)
    lacking = {node.name for node in nodes if not node.has_envoy}
    for each in proxied:
        missing = sorted(lacking & each.nodes if each.nodes or len(lacking) < len(nodes) else lacking)
        if missing:
            more = f" and {len(missing) - _NAMED_NODES:,} more" if len(missing) > _NAMED_NODES else ""
            text = (
                f"{each.path}.toPorts: HTTP and TLS rules need Envoy, and allow nothing without it on "
                f"{', '.join(missing[:_NAMED_NODES])}{more}; install Envoy there, and put it in the agent's PATH or "
                "its setting proxy.envoy (docs/guides/http.md); if Envoy is already set up, see why 'cilia status' rejects it"
            )
            each.problems.append(Problem(ProblemCode.INVALID, text, f"{each.path}.toPorts", missing[0]))


async def _read_nodes(informer: PolicyInformer, names: Collection[NodeName]) -> list[Node]:
    """Read at least these nodes, or all if none is named."""
    if 0 < len(names) <= _MAX_SINGLE_READS:
        records = [*(await informer.etcd.txn(Txn((), [get(informer.keys.node(name)) for name in names]))).records]
    else:
        records = [*(await informer.etcd.range(informer.keys.nodes))[0]]
    nodes = []
    for record in records:
        with suppress(msgspec.DecodeError):  # ipam reports unreadable nodes
            nodes.append(_NODE_DECODER.decode(record.value))
    return [each for each in nodes if not each.runs_cilium]
