"""Turns an identity's HTTP and TLS rules into Envoy listeners and policy map entries. No I/O.

A connection is reset if it moves to another listener. A listener's name therefore depends only on
the fields that choose its connections: the local pod's identity, direction, port, peer selectors
and TLS fields. A change of HTTP rules keeps the listener and its connections.
"""

from collections.abc import Container, Iterable, Mapping
from hashlib import blake2b
from typing import Final

import msgspec
from msgspec.structs import replace

from cilia.abi.enums import ProxyRule
from cilia.contracts.ids import Identity
from cilia.contracts.layer7 import Layer7, SecretRef, Unmatched
from cilia.contracts.tables import PolicyEntry, PolicyKey
from cilia.proxy.files import Listener
from services.agent.policy.automaton_maps import entry_for, pack_results
from services.agent.policy.proxied import Redirects
from services.agent.proxy.names import Combinations, NameLists, name_lists

LINGER_SECONDS: Final = 30.0
"""Time for which an unused listener stays, because short-lived pods come back."""


def _digest(*parts: object) -> bytes:
    return blake2b(msgspec.msgpack.encode(parts), digest_size=16).digest()


def _name_of(subject: Identity, key: PolicyKey, policy: Layer7) -> str:
    shapes = {
        _digest(rule.peers, bool(rule.http), rule.server_names, rule.terminating, rule.originating)
        for rule in policy.rules
    }
    return _digest(subject, key.egress, key.port, key.port_bits, sorted(shapes)).hex()


def secrets_of(policies: Iterable[Layer7]) -> set[SecretRef]:
    """Return the secrets that some rules name."""
    return {secret for policy in set(policies) for rule in policy.rules for secret in rule.secrets}


class ListenerTable:
    """The listeners of a node, starting with those of the previous agent."""

    def __init__(self, known: Iterable[Listener] = ()) -> None:
        self._listeners = {each.name: each for each in known if not each.id & ProxyRule.AUDITED}
        self._ids = {each.id for each in self._listeners.values()}
        self._wanted: dict[int, set[str]] = {each.subject: set() for each in self._listeners.values()}
        """The listeners of each subject's newest policy."""
        self._unused_since: dict[str, float] = {}

    def subjects(self) -> set[Identity]:
        """Return the subjects whose listeners may be in use."""
        return set(map(Identity, self._wanted))

    def listeners(self, audited: Container[int] = ()) -> tuple[Listener, ...]:
        """Return all listeners, plus auditing copies for subjects with an endpoint in audit
        mode.
        """
        twins = (
            replace(each, id=each.id | ProxyRule.AUDITED, policy=replace(each.policy, unmatched=Unmatched.AUDIT))
            for each in self._listeners.values()
            if each.subject in audited and each.policy.unmatched is not Unmatched.ALLOW
        )
        return *self._listeners.values(), *twins

    def ids_of(self, subject: Identity) -> set[int]:
        """Return the IDs of the listeners of a subject's newest policy."""
        return {self._listeners[name].id for name in self._wanted.get(subject, ())}

    def assign(
        self, subject: Identity, entries: Mapping[PolicyKey, PolicyEntry], names: Mapping[NameLists, Combinations]
    ) -> Redirects:
        """Create or update the listeners of a subject's next policy. Its other listeners stay."""
        self._wanted[subject] = set()
        redirects = Redirects()
        for key, entry in entries.items():
            if not entry.layer7:
                continue
            if lists := name_lists(entry.layer7):
                values = self._assign_by_names(subject, key, entry.layer7, names[lists])
                automaton = int.from_bytes(_digest(lists, values)[:8]) >> 1
                redirects.automata[automaton] = pack_results(
                    automaton, names[lists].automaton, names[lists].bits, values
                )
                redirects.entries[key] = replace(entry_for(automaton), deny=entry.deny, audit=entry.audit)
            else:
                listener = self._put(subject, key, entry.layer7)
                redirects.entries[key] = PolicyEntry(entry.deny, listener, entry.cookie, entry.audit)
        return redirects

    def settle(self, subject: Identity, now: float) -> None:
        """Note that the kernel uses only the listeners of a subject's newest policy."""
        if (wanted := self._wanted.get(subject)) is None:
            return
        for name, listener in self._listeners.items():
            if listener.subject == subject and name not in wanted:
                self._unused_since.setdefault(name, now)
        if not wanted:
            del self._wanted[subject]

    def expire(self, now: float) -> bool:
        """Remove the listeners that have lingered long enough. Return True if there were any."""
        expired = [name for name, since in self._unused_since.items() if now - since >= LINGER_SECONDS]
        for name in expired:
            del self._unused_since[name]
            self._ids.remove(self._listeners.pop(name).id)
        return bool(expired)

    def _assign_by_names(
        self, subject: Identity, key: PolicyKey, policy: Layer7, found: Combinations
    ) -> dict[int, int]:
        """Create a listener for each combination, and return the values of cilia_dns_patterns."""
        bit_of = {patterns: 1 << bit for bit, patterns in enumerate(name_lists(policy))}
        values = {0: 0, int(ProxyRule.LISTENER): policy.rules[0].cookie}
        for bits in (0, *found.listed):
            rules = tuple(
                replace(rule, fqdns=()) for rule in policy.rules if not rule.fqdns or bits & bit_of[rule.fqdns]
            )
            if rules:
                values[bits] = listener = self._put(subject, key, replace(policy, rules=rules))
                values[listener] = rules[0].cookie
        return values

    def _put(self, subject: Identity, key: PolicyKey, policy: Layer7) -> int:
        name, wanted = _name_of(subject, key, policy), self._wanted[subject]
        if name in wanted and self._listeners[name].policy != policy:
            name = _digest(name, policy).hex()  # equal hashes of selectors must not mix up rules
        number = self._listeners[name].id if name in self._listeners else self._new_id(name)
        self._listeners[name] = Listener(id=number, name=name, egress=key.egress, subject=subject, policy=policy)
        self._unused_since.pop(name, None)
        wanted.add(name)
        return number

    def _new_id(self, name: str) -> int:
        """Derive an ID from a name, so that it usually survives the loss of the state directory."""
        number, seed = int(ProxyRule.LISTENER), name.encode()
        while number == ProxyRule.LISTENER or number in self._ids:
            seed = _digest(seed)
            number = int.from_bytes(seed[:4]) & ~ProxyRule.AUDITED | ProxyRule.LISTENER
        self._ids.add(number)
        return number
