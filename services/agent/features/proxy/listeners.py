"""Turns an identity's HTTP and TLS rules into Envoy listeners and policy map entries. No I/O.

The kernel checks peers and Envoy checks requests, and they cannot change at the same instant. If a
change affects both, the listener gets a new *version*, so that one write to the kernel switches
peers and rules together. Open connections stay on the *superseded* version. It gets the new rules
after that write, when only peers that both policies allow can still use it.

A listener can have an open twin (:mod:`.overlaps`), whose ID differs in one bit. If all connections
would move from one twin to the other, the twins swap their IDs, so that no connection has to move.

In all other cases, ``cilia-proxy`` gives an open connection the rules of its new listener
(bpf/maps/proxy_moves.h). The listener that accepted the connection stays until it is idle. If the
new rules may be narrower, the policy counts as enforced only after a *grace period*, in which
``cilia-proxy`` delivers responses without checking their requests again.
"""

import math
from collections.abc import Container, Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from cilia.abi.enums import ProxyRule
from cilia.contracts.ids import Identity
from cilia.contracts.layer7 import Layer7, SecretRef, Unmatched
from cilia.contracts.tables import PolicyEntry, PolicyKey
from cilia.model.http.files import GRACE_SECONDS, Listener
from services.agent.core.policy.automaton_maps import entry_for, pack_results
from services.agent.core.policy.proxied import Redirects
from services.agent.features.proxy.listener_ids import (
    digest,
    name_of,
    new_id,
    next_version,
    used_versions,
    without_version,
)
from services.agent.features.proxy.names import FqdnCombinations, NameLists, name_lists, protecting_bits, rules_by_names
from services.agent.features.proxy.overlaps import ListenerVariants

LINGER_SECONDS: Final = 30.0
"""Time for which an unused listener stays, because short-lived pods come back."""
_SUFFIXES: Final = {ListenerVariants.RESTRICTED: "", ListenerVariants.OPEN: "-open"}
_FLIPS: Final = {ListenerVariants.RESTRICTED: 0, ListenerVariants.OPEN: int(ProxyRule.OPEN)}


def secrets_of(policies: Iterable[Layer7]) -> set[SecretRef]:
    """Return the secrets that some rules name."""
    return {secret for policy in set(policies) for rule in policy.rules for secret in rule.secrets}


def _allows_all_of(new: Layer7, old: Layer7) -> bool:
    if new.unmatched is not Unmatched.DENY:
        return True
    kept, before = ({replace(rule, cookie=0, peers=0) for rule in each.rules} for each in (new, old))
    return old.unmatched is Unmatched.DENY and before <= kept


class ListenerTable:
    """The listeners of a node, starting with those of the previous agent."""

    def __init__(self, known: Iterable[Listener] = ()) -> None:
        self._listeners = {each.name: each for each in known if not each.id & ProxyRule.AUDITED}
        self._policies = {each.id: each.policy for each in self._listeners.values()}
        self._loaded = self._policies.copy()
        """The rules that Envoy has last confirmed, by ID."""
        self._wanted: dict[int, set[str]] = {each.subject: set() for each in self._listeners.values()}
        """The listeners of each subject's newest policy."""
        self._unused_since: dict[str, float] = {}
        self._grace_ends: dict[int, float] = {}
        """By subject. The time is infinite until the kernel has the policy."""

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
            if each.subject in audited and each.policy.rules and each.policy.unmatched is not Unmatched.ALLOW
        )
        return *self._listeners.values(), *twins

    def secrets_in_use(self) -> set[SecretRef]:
        """Return the secrets of the listeners that can have connections."""
        return secrets_of(each.policy for name, each in self._listeners.items() if name not in self._unused_since)

    def ids_of(self, subject: Identity) -> set[int]:
        """Return the IDs of the listeners of a subject's newest policy."""
        return {self._listeners[name].id for name in self._wanted.get(subject, ())}

    def is_up_to_date(self, subject: Identity) -> bool:
        """Return False while a superseded version has older rules, or a grace period lasts."""
        return subject not in self._grace_ends and not self._outdated_versions(subject)

    def end_grace_periods(self, now: float) -> float:
        """Forget the grace periods that are over. Return the seconds until the next one ends."""
        self._grace_ends = {subject: end for subject, end in self._grace_ends.items() if end > now}
        return min(self._grace_ends.values(), default=math.inf) - now

    def confirm(self, loaded: Iterable[Listener]) -> None:
        """Note the listeners that Envoy enforces."""
        self._loaded = {each.id: each.policy for each in loaded}

    def assign(
        self,
        subject: Identity,
        entries: Mapping[PolicyKey, PolicyEntry],
        names: Mapping[NameLists, FqdnCombinations],
        twins: Mapping[PolicyKey, ListenerVariants] | None = None,
        *,
        moves_peers: bool = False,
    ) -> Redirects:
        """Create or update the listeners of a subject's next policy. Its other listeners stay.

        Args:
            moves_peers: That policy may send other peers to a listener than the kernel's policy.
        """
        policies = {key: rules_by_names(entry.layer7, names) for key, entry in entries.items() if entry.layer7}
        held = self._ids_in_use({subject}) if moves_peers else set()
        ids = self._put_all(subject, policies, twins or {}, moves_peers=moves_peers)
        for each in self._outdated_versions(subject):
            if without_version(each.id) not in held:
                self._store(each)
        if self._may_narrow(subject):
            self._grace_ends[subject] = math.inf
        redirects = Redirects()
        for key, entry in entries.items():
            if not entry.layer7:
                continue
            if lists := name_lists(entry.layer7):
                values = self._pattern_values(
                    entry.layer7, {bits: (ids[key, bits], each) for bits, each in policies[key].items()}
                )
                automaton = int.from_bytes(digest(lists, values)[:8]) >> 1
                redirects.automata[automaton] = pack_results(
                    automaton, names[lists].automaton, names[lists].bits, values
                )
                redirects.entries[key] = replace(entry_for(automaton), deny=entry.deny, audit=entry.audit)
            else:
                redirects.entries[key] = PolicyEntry(entry.deny, ids[key, 0], entry.cookie, entry.audit)
        return redirects

    def mark_enforced(self, subject: Identity, now: float) -> bool:
        """Note that the kernel has a subject's newest policy. Return True if that causes work."""
        if (wanted := self._wanted.get(subject)) is None:
            return False
        if begins_grace := self._grace_ends.get(subject) == math.inf:
            self._grace_ends[subject] = now + GRACE_SECONDS
        for name, listener in self._listeners.items():
            if listener.subject == subject and name not in wanted:
                self._unused_since.setdefault(name, now)
        for each in (updates := self._outdated_versions(subject)):
            self._store(each)
        if not wanted:
            del self._wanted[subject]
        return begins_grace or bool(updates)

    def retiring(self, now: float) -> tuple[int, ...]:
        """Return the IDs of the listeners that stay only for their open connections."""
        return tuple(each.id for each in self._expired_listeners(now))

    def expire(self, now: float, idle: Iterable[int] = ()) -> bool:
        """Remove the listeners that have lingered long enough. Return True if there were any."""
        busy = set(self.retiring(now)).difference(idle)
        for name in (expired := [each.name for each in self._expired_listeners(now) if each.id not in busy]):
            self._remove(name)
        return bool(expired)

    def _expired_listeners(self, now: float) -> list[Listener]:
        return [self._listeners[name] for name, since in self._unused_since.items() if now - since >= LINGER_SECONDS]

    def _ids_in_use(self, subjects: Container[int]) -> set[int]:
        """Return the IDs, without versions, of the listeners that the kernel may select."""
        theirs = (each for each in self._listeners.values() if each.subject in subjects)
        return {without_version(each.id) for each in theirs if each.name not in self._unused_since}

    def _may_narrow(self, subject: Identity) -> bool:
        """Return True if an abandoned listener's connections may move to narrower rules."""
        wanted = [self._listeners[name] for name in self._wanted[subject]]
        abandoned = self._ids_in_use({subject}) - {without_version(each.id) for each in wanted}
        return not all(
            _allows_all_of(new.policy, old.policy)
            for old in (self._listeners.values() if abandoned else ())
            if without_version(old.id) in abandoned
            for new in wanted
            if new.egress == old.egress
        )

    def _outdated_versions(self, subject: Identity) -> list[Listener]:
        """Return a subject's outdated versions, each with the rules of its newest version."""
        newest = {without_version(each): self._policies[each] for each in self.ids_of(subject)}
        return [
            replace(each, policy=policy)
            for each in self._listeners.values()
            if each.subject == subject and (policy := newest.get(without_version(each.id), each.policy)) != each.policy
        ]

    def _pattern_values(self, whole: Layer7, by_bits: Mapping[int, tuple[int, Layer7]]) -> dict[int, int]:
        """Return the values of cilia_dns_patterns for the ID and the rules of each combination."""
        values = {0: 0, int(ProxyRule.LISTENER): whole.rules[0].cookie}
        if ProxyRule.CLOSING in by_bits:
            values[int(ProxyRule.PROTECTING)] = protecting_bits(whole)
        for bits, (number, policy) in by_bits.items():
            values[bits] = number
            values |= dict.fromkeys(used_versions(number, self._policies), (policy.rules or whole.rules)[0].cookie)
        return values

    def _put_all(
        self,
        subject: Identity,
        policies: Mapping[PolicyKey, Mapping[int, Layer7]],
        twins: Mapping[PolicyKey, ListenerVariants],
        *,
        moves_peers: bool,
    ) -> dict[tuple[PolicyKey, int], int]:
        """Return the ID of the restricted listener for each entry and combination of names."""
        drafts: dict[str, Listener] = {}
        needed: dict[str, ListenerVariants] = {}
        names = {}
        for key, by_bits in policies.items():
            for bits, policy in by_bits.items():
                name = name_of(subject, key, policy)
                if name in drafts and drafts[name].policy != policy:
                    name = digest(name, policy).hex()  # equal hashes of selectors must not mix up rules
                drafts[name] = Listener(id=0, name=name, egress=key.egress, subject=subject, policy=policy)
                needed[name] = needed.get(name, ListenerVariants(0)) | twins.get(key, ListenerVariants.RESTRICTED)
                names[key, bits] = name
        self._wanted[subject] = {name + _SUFFIXES[twin] for name in drafts for twin in needed[name]}
        ids = {name: self._put(draft, needed[name], moves_peers=moves_peers) for name, draft in drafts.items()}
        return {each: ids[name] for each, name in names.items()}

    def _put(self, draft: Listener, needed: ListenerVariants, *, moves_peers: bool) -> int:
        """Store the needed twins. Return the restricted twin's ID, even if it is not needed."""
        names = {twin: draft.name + suffix for twin, suffix in _SUFFIXES.items()}
        known = {twin: self._listeners[name].id for twin, name in names.items() if name in self._listeners}
        number = next((each ^ _FLIPS[twin] for twin, each in known.items()), 0) or new_id(draft.name, self._policies)
        if swaps := list(known) == [~needed] and names[~needed] not in self._unused_since:
            number ^= ProxyRule.OPEN
        # Rules that exceed the limits are missing, and with them their TLS and header actions.
        opened = replace(draft.policy, unmatched=Unmatched.ALLOW) if draft.policy.rules else draft.policy
        policies = {twin: opened if twin is ListenerVariants.OPEN else draft.policy for twin in needed}
        if moves_peers and any(self._has_other_rules(number ^ _FLIPS[twin], each) for twin, each in policies.items()):
            number = next_version(number, self._policies) or new_id(draft.name, self._policies)
            for twin in known:
                self._supersede(names[twin])
        elif swaps:
            for twin in known:
                self._remove(names[twin])
        for twin, policy in policies.items():
            self._store(replace(draft, id=number ^ _FLIPS[twin], name=names[twin], policy=policy))
            self._unused_since.pop(names[twin], None)
        return number

    def _has_other_rules(self, number: int, policy: Layer7) -> bool:
        return any(each.get(number, policy) != policy for each in (self._policies, self._loaded))

    def _supersede(self, name: str) -> None:
        listener = self._listeners.pop(name)
        self._store(renamed := replace(listener, name=f"superseded-{listener.id}"))
        if name in self._unused_since:
            self._unused_since[renamed.name] = self._unused_since.pop(name)

    def _store(self, listener: Listener) -> None:
        self._listeners[listener.name] = listener
        self._policies[listener.id] = listener.policy

    def _remove(self, name: str) -> None:
        self._unused_since.pop(name, None)
        del self._policies[self._listeners.pop(name).id]
