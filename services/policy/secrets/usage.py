"""Finds the policies that name a secret, and the nodes that need it."""

from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import replace

from cilia.contracts.ids import NodeName
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.engine.rules import Spec
from cilia.model.policy.engine.secret_scope import find_foreign_secret
from cilia.model.policy.stored.recovery import load_policy
from services.policy.resolution.informer import PolicyInformer


def secrets_in(specs: Iterable[Spec]) -> set[str]:
    """Return the names of the secrets in the rules of some specs."""
    return {str(ref) for spec in specs for rule in spec.rules if rule.layer7 for ref in rule.layer7.secrets}


class SecretUsage:
    """A view of the informer's policies and endpoints."""

    def __init__(self, informer: PolicyInformer) -> None:
        self._informer = informer
        self._scanned = (0, 0)
        self._named: dict[PolicyObject, set[str]] = {}
        self._users: dict[str, list[str]] = {}
        self.revision = 0
        """Revision of the policies at which :meth:`users` last returned different names."""

    async def users(self) -> Mapping[str, Sequence[str]]:
        """Return, for each named secret, the sorted keys of the policies that name it."""
        informer = self._informer
        state = informer.ledger.start_revision, informer.ledger.newest
        if state != self._scanned:
            rows = {key: each.row for key, each in informer.stored.items() if '"secret"' in each.row.document}
            users = await informer.turns.run_unlocked(lambda: self._index(rows)) if rows else {}
            if users.keys() != self._users.keys():
                self.revision = state[1]
            self._scanned, self._users = state, users
        return self._users

    async def needed_on(self, node: NodeName, names: Set[str]) -> set[str]:
        """Return those of ``names`` that the resolved policy of a pod on the node names."""
        return await self._informer.turns.run(lambda: self._needed_on(node, names)) if names else set()

    def _index(self, rows: Mapping[str, PolicyObject]) -> dict[str, list[str]]:
        known, users = self._named, dict[str, list[str]]()
        self._named = named = {row: known[row] if row in known else self._secrets_of(row) for row in rows.values()}
        for key in sorted(rows):
            for name in named[rows[key]]:
                users.setdefault(name, []).append(key)
        return users

    def _needed_on(self, node: NodeName, names: Set[str]) -> set[str]:
        resolver, left = self._informer.resolver, set(names)
        engine = resolver.current()
        for subject in self._informer.nodes.on(node):
            # The specs are a cheap filter. Only the rows decide, because specs include dry runs.
            if left and subject in engine.subjects and left & secrets_in(spec for _, spec in engine.specs_of(subject)):
                resolved = {entry.layer7 for entry in resolver.rows.combined(subject).values() if entry.layer7}
                left -= {str(ref) for each in resolved for rule in each.rules for ref in rule.secrets}
        return set(names - left)

    def _secrets_of(self, row: PolicyObject) -> set[str]:
        shared = self._informer.resolver.current().options.shared_secret_namespaces
        policy = load_policy(row).policy
        policy = policy.with_rules(
            lambda rule: replace(rule, layer7=None) if find_foreign_secret(policy.key, rule, shared) else rule
        )
        return set() if policy.shadow else secrets_in(policy.specs)
