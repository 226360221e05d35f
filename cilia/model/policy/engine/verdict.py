"""Models the data plane's policy map lookup, to compute a packet's verdict (bpf/maps/policy.h)."""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, replace

from msgspec import structs

from cilia.abi.enums import TierBits
from cilia.contracts.identities import Reserved, is_any_pod, is_own_node, prefix_range
from cilia.contracts.ids import Identity
from cilia.contracts.layer7 import Layer7, Unmatched
from cilia.contracts.protocols import IpProtocol
from cilia.contracts.shared_sets import REFERENCE_KEYS, is_member
from cilia.contracts.tables import (
    BY_NAME,
    DNS_PROTOCOLS,
    DOMAIN_NAMES_PROTOCOL,
    EVERY_POD,
    PROXY_PROTOCOL,
    PolicyEntry,
    PolicyKey,
    family_port_of,
)
from cilia.model.dns.patterns import matches
from cilia.model.policy.engine.mapstate import (
    ANY_PEER,
    AUDITED_DEFAULT,
    AUTH_AUDITED_DENY,
    AUTH_FAILS,
    DENY,
    NEEDS_AUTH,
    Match,
    broader_matches,
)
from cilia.model.policy.engine.port_ranges import PORT_BITS
from cilia.model.policy.engine.tier_entries import (
    FAMILY_PROTOCOL,
    RESOLVER_MARK,
    decode_entry,
    name_list_of,
)


@dataclass(frozen=True, slots=True)
class Verdict:
    """A packet's verdict and the deciding entry. ``key`` is None if no entry matches (default
    deny).
    """

    allowed: bool
    """The packet is forwarded. This includes packets whose denial is only ``audited``."""
    key: PolicyKey | None = None
    entry: PolicyEntry | None = None
    pattern: str | None = None
    """The name pattern that allows it. ``entry`` then has the cookie of that pattern's policy."""
    is_authenticated: bool = False
    """The entry requires authentication, and the peer has it."""
    layer7: Layer7 | None = None
    """The rules under which Envoy forwards it, without those whose ``fqdns`` do not match."""
    audited_by: int = 0
    """Cookie of an audited policy whose mark the flow has passed (:mod:`.audit_marks`)."""
    tier_bits: int = 0
    """The tier bits of the entry, which here has an ordinary precedence (:mod:`.tier_entries`)."""

    @property
    def is_default_deny(self) -> bool:
        """Whether no rule matches in an isolated direction, or Baseline denies; audited or not."""
        return self.entry is None or (self.entry.deny and self.entry.precedence == AUDITED_DEFAULT)

    @property
    def audited(self) -> bool:
        """Whether the packet would be denied without audit mode."""
        if self.entry is None or self.audited_by:
            return bool(self.audited_by)
        return self.entry.precedence == AUTH_AUDITED_DENY if self.is_authenticated else self.entry.audit

    @property
    def is_final(self) -> bool:
        """Whether the entry has the precedence of a deny rule, which nothing overrules."""
        return self.entry is not None and self.entry.precedence in (DENY, AUTH_FAILS)

    @property
    def is_accepted(self) -> bool:
        """Whether a final entry allows the packet, as that of an Admin Accept does."""
        return self.is_final and self.allowed and not self.audited

    @property
    def cookie(self) -> int:
        """The cookie of the deciding policy; 0 for a default."""
        if self.entry is None or (self.is_default_deny and not (self.allowed or self.tier_bits & TierBits.BY_RULE)):
            return 0
        return self.audited_by or self.entry.cookie

    def overruled_by(self, other: "Verdict | None") -> "Verdict":
        """Return the verdict after a DNS, ``toFQDNs`` or HTTP rule has replaced this default."""
        if other is None or not (other.allowed and self.is_default_deny and self.key and self.entry):
            return other or self
        is_mark = self.key.identity != ANY_PEER or self.key.protocol or not self.entry.audit
        if self.tier_bits:
            is_mark = not self.tier_bits & TierBits.UNMARKED
        return replace(other, audited_by=self.entry.cookie) if is_mark else other


MatchedEntry = tuple[PolicyKey, PolicyEntry]
DEFAULT_DENY = Verdict(False)


class StateLookup:
    """A subject's policy map entries, indexed for many lookups.

    Like the data plane, it probes only the port prefix lengths that are in use. It assumes that the
    cluster encrypts, so that all pods are authenticated.

    Args:
        unknown_pod_of: Maps a remote cluster's identity to the identity of that cluster's unknown
            pods, and any other identity to None.
        rows_of_set: Returns the rows of a shared set. It matters only for identities that the
            policy was not resolved with.
        ip_version: The packets' address family. With 0, they get the stricter verdict of both.
    """

    def __init__(
        self,
        state: Mapping[PolicyKey, PolicyEntry],
        unknown_pod_of: Callable[[Identity], Identity | None] = lambda _: None,
        rows_of_set: Callable[[Identity], Mapping[PolicyKey, PolicyEntry]] | None = None,
        *,
        ip_version: int = 4,
    ) -> None:
        self._ip_version = ip_version
        references = filter(state.__contains__, REFERENCE_KEYS)
        self._shared = {key.egress: rows_of_set(Identity(state[key].cookie)) for key in references if rows_of_set}
        self._unknown_pod_of = unknown_pod_of
        self._entries: defaultdict[tuple[bool, int], dict[tuple[int, int, int], MatchedEntry]] = defaultdict(dict)
        self._names: dict[tuple[int, int, int, int], MatchedEntry] = {}
        for key, entry in state.items():
            found = self._entries[key.egress, key.identity]
            if key.is_about_names:
                self._names[key.identity, key.protocol, key.port, key.port_bits] = key, entry
            else:
                found[key.protocol, key.port, key.port_bits] = key, entry
        self._proxied = {key.egress for key in state if key.is_proxied}
        lengths = {key.port_bits for key in state if key.protocol}
        self._masks = [(bits, ~(0xFFFF >> bits)) for bits in sorted(lengths, reverse=True)]

    def decide(self, peer: Identity, *, egress: bool, protocol: int, port: int, names: Collection[str] = ()) -> Verdict:
        """Look a packet up. A DNS rule allows the flow to its server; see :meth:`decide_query`.

        Args:
            peer: Identity of the other party.
            port: Destination port, or ICMP type.
            names: Normalized names for which the subject has learnt the peer's address. They count
                only for an external peer, and are taken to come from an administrator's resolver.
        """
        verdict = self._look_up(peer, egress, protocol, port)
        is_inspected = egress and any(
            entry.cookie or verdict.allowed for _, entry in self._dns_rules(peer, protocol, port)
        )
        if accepted := self._accept_by_name(peer, verdict, names):
            verdict, is_inspected = accepted, is_inspected and verdict.allowed
        if egress and self._names and verdict.is_default_deny:
            verdict = verdict.overruled_by(self._allow_by_name(peer, protocol, port, names))
        is_from_host = not egress and is_own_node(peer)
        if is_from_host:
            # Further labels of the own node can only add a denial (bpf/lib/policy/evaluate.h).
            peer = Identity(Reserved.HOST)
            of_host = self._look_up(peer, egress, protocol, port)
            verdict = verdict if verdict.is_final and not of_host.is_final else of_host
        if egress not in self._proxied or protocol != IpProtocol.TCP:
            return verdict
        if not verdict.is_default_deny and (is_from_host or not verdict.allowed):
            return verdict
        proxied = self._proxy_verdict(
            peer, egress, port, names if is_external(peer) else (), is_accepted=verdict.is_accepted
        )
        if proxied is None:
            return verdict
        combined = _combine_verdicts(verdict, proxied)
        # The DNS proxy takes a connection under a DNS rule.
        return replace(combined, layer7=None) if is_inspected else combined

    def _accept_by_name(self, peer: Identity, verdict: Verdict, names: Collection[str]) -> Verdict | None:
        """Return the verdict of the ``domainNames`` that come before an entry, if one matches."""
        if not (names and is_external(peer) and (number := name_list_of(verdict.tier_bits))):
            return None
        keys = ((each, DOMAIN_NAMES_PROTOCOL, number, 0) for each in (self._set_of(peer, True), ANY_PEER))
        found = _match_names((self._names[key] for key in keys if key in self._names), names)
        return replace(found, entry=structs.replace(found.entry, precedence=DENY)) if found and found.entry else None

    def _proxy_verdict(
        self, peer: Identity, egress: bool, port: int, names: Collection[str], *, is_accepted: bool = False
    ) -> Verdict | None:
        """Return the verdict of the HTTP and TLS rules on a connection; None if no rule applies."""
        for identity in (self._set_of(peer, egress), ANY_PEER):
            found = self._longest_match(identity, egress, PROXY_PROTOCOL, port)
            if found is not None and (layer7 := found[1].layer7) is not None:
                break
        else:
            return None
        if layer7 == Layer7((), Unmatched.DENY):  # the rules exceed the limits, so Envoy closes it
            return Verdict(False)
        rules = tuple(
            rule
            for rule in layer7.rules
            if not rule.fqdns or any(matches(pattern, name) for pattern in rule.fqdns for name in names)
        )
        if not rules:
            return None
        key, entry = found
        if is_accepted:
            entry = structs.replace(entry, deny=False)
        is_authenticated = entry.deny and (is_any_pod(peer) or is_own_node(peer))
        if entry.deny and not (is_authenticated or entry.audit):
            return Verdict(False, key, entry)
        if not (entry.deny or entry.audit):
            entry = structs.replace(entry, cookie=rules[0].cookie)
        return Verdict(True, key, entry, None, is_authenticated, Layer7(rules, layer7.unmatched))

    def decide_query(self, server: Identity, *, protocol: int, port: int, name: str) -> Verdict:
        """Decide whether the subject may ask a DNS server for a normalized name."""
        verdict = self._look_up(server, True, protocol, port)
        if not verdict.is_default_deny:
            return verdict
        return verdict.overruled_by(_match_names(self._dns_rules(server, protocol, port), (name,)))

    def has_dns_rule(self, server: Identity, *, protocol: int, port: int) -> bool:
        """Return True if the subject learns addresses from the answers to its allowed queries."""
        return bool(self._dns_rules(server, protocol, port))

    def is_admin_resolver(self, server: Identity) -> bool:
        """Return True if a server's answers on port 53 count for ``domainNames``."""
        return (self._set_of(server, True), *RESOLVER_MARK[1:]) in self._names

    def _dns_rules(self, server: Identity, protocol: int, port: int) -> list[MatchedEntry]:
        if not self._names or protocol not in DNS_PROTOCOLS:
            return []
        own = self._set_of(server, True)
        keys = [(each, DNS_PROTOCOLS[protocol], port, PORT_BITS) for each in (own, ANY_PEER)]
        keys.append((own, RESOLVER_MARK.protocol, port, 0))
        return [self._names[key] for key in keys if key in self._names]

    def _allow_by_name(self, peer: Identity, protocol: int, port: int, names: Collection[str]) -> Verdict | None:
        if (dns_rules := self._dns_rules(peer, protocol, port)) and dns_rules[0][1].cookie:
            return Verdict(True, *dns_rules[0])
        if not names or not is_external(peer):
            return None
        exact = Match(True, protocol, port, PORT_BITS) if protocol else Match(True, 0, 0, 0)
        keys = ((BY_NAME, each.protocol, each.port, each.bits) for each in (exact, *broader_matches(exact)))
        return _match_names((self._names[key] for key in keys if key in self._names), names)

    def _look_up(self, peer: Identity, egress: bool, protocol: int, port: int) -> Verdict:
        own = self._longest_match(self._set_of(peer, egress), egress, protocol, port)
        if own is not None and own[1].precedence == DENY:  # nothing overrules it, so the search ends
            return Verdict(not own[1].deny or own[1].audit, *own)
        other = self._longest_match(ANY_PEER, egress, protocol, port)
        if own is None or (other is not None and _entry_rank(other) > _entry_rank(own)):
            own = other
        if own is None:
            return DEFAULT_DENY
        entry, bits = decode_entry(own[1])
        if bits & TierBits.BY_FAMILY and self._ip_version:
            other_key = FAMILY_PROTOCOL, family_port_of(bits, self._ip_version), 0
            entry, bits = decode_entry(self._entries[egress, own[0].identity].get(other_key, own)[1])
        if entry.precedence in NEEDS_AUTH and (is_any_pod(peer) or is_own_node(peer)):
            return Verdict(True, own[0], entry, is_authenticated=True, tier_bits=bits)
        return Verdict(not entry.deny or entry.audit, own[0], entry, tier_bits=bits)

    def _longest_match(self, identity: Identity, egress: bool, protocol: int, port: int) -> MatchedEntry | None:
        entries = self._entries.get((egress, identity))
        if entries is None:
            return None
        if protocol:
            for bits, mask in self._masks:
                found = entries.get((protocol, port & mask, bits))
                if found is not None:
                    return found
        return entries.get((0, 0, 0))

    def _set_of(self, peer: Identity, egress: bool) -> Identity:
        """Return the ID of a peer's set, or the peer's own identity if it is in no set."""
        unknown, found = self._unknown_pod_of(peer), self._wildcard_entry(peer, egress)
        if found is None and unknown is not None:
            found = self._wildcard_entry(unknown, egress)
        if found is not None:
            return Identity(found[1].peer_set or peer)
        if egress in self._shared and not is_member(self._shared[egress], peer):
            return peer
        is_local_pod = unknown is None and is_any_pod(peer)
        return Identity(EVERY_POD) if is_local_pod and (egress, EVERY_POD) in self._entries else peer

    def _wildcard_entry(self, peer: Identity, egress: bool) -> MatchedEntry | None:
        return self._entries.get((egress, peer), {}).get((0, 0, 0))


def decide(
    state: Mapping[PolicyKey, PolicyEntry], peer: Identity, *, egress: bool, protocol: int, port: int
) -> Verdict:
    """Return the verdict for one packet. Use :class:`StateLookup` for many packets."""
    return StateLookup(state).decide(peer, egress=egress, protocol=protocol, port=port)


def is_external(identity: Identity) -> bool:
    """Return True for the identities to which ``toFQDNs`` applies: the world and its prefixes."""
    return (
        int(identity) in (Reserved.WORLD, Reserved.WORLD_IPV4, Reserved.WORLD_IPV6) or int(identity) in prefix_range()
    )


def _combine_verdicts(plain: Verdict, proxied: Verdict) -> Verdict:
    """Return the verdict on a flow under HTTP or TLS rules that no other entry drops."""
    if plain.is_default_deny or not plain.cookie or not proxied.layer7:
        return plain.overruled_by(proxied)
    lacks_authentication = proxied.entry is not None and proxied.entry.deny and not proxied.is_authenticated
    layer7 = (
        proxied.layer7 if plain.is_final and not plain.is_accepted else Layer7(proxied.layer7.rules, Unmatched.ALLOW)
    )
    return replace(proxied if lacks_authentication and not plain.audited else plain, layer7=layer7)


def _match_names(entries: Iterable[MatchedEntry], names: Collection[str]) -> Verdict | None:
    """Return the verdict of the first entry that has one of the names."""
    for key, entry in entries:
        cookies = {pattern: cookie for pattern, cookie in entry.names for name in names if matches(pattern, name)}
        if cookies:
            pattern = min(cookies, key=lambda each: ("*" in each, -len(each.replace("*", "")), each))
            return Verdict(True, key, structs.replace(entry, cookie=cookies[pattern]), pattern)
    return None


def _entry_rank(found: MatchedEntry) -> tuple[int, int, int, bool]:
    key, entry = found
    return entry.precedence, min(key.protocol, 1), key.port_bits, key.identity != ANY_PEER
