"""Prepares each subject's newest policy: requests what it depends on, and builds its entries."""

from collections.abc import Callable, Iterable

from cilia.contracts.host_policy import is_host_version
from cilia.contracts.ids import Identity
from cilia.contracts.shared_sets import is_shared_set
from cilia.contracts.tables import NETWORK_MARK, PolicyEntry, PolicyKey, SubjectKey
from cilia.table.subscriber import TableSubscriber
from services.agent.base.errors import NetworksNotIsolated, NoPolicySlot, PolicyDoesNotFit
from services.agent.core.policy.automata import Automata
from services.agent.core.policy.automaton_maps import automaton_id, entry_for
from services.agent.core.policy.contents import SlotContents
from services.agent.core.policy.instructions import Entries
from services.agent.core.policy.peers import PeerAddresses, distinguished_peers
from services.agent.core.policy.plan import SlotChange
from services.agent.core.policy.postponement import Postponements
from services.agent.core.policy.proxied import ProxyRules, Redirects
from services.agent.core.policy.refusals import Refusal, Refusals
from services.agent.core.policy.shared_sets import SharedSets


def is_for_pods(subject: Identity) -> bool:
    """Return True if a subject is neither a shared set nor a host version."""
    return not (is_shared_set(subject) or is_host_version(subject))


class NextPolicies:
    """The resolved policies that the policy reconciler activates next."""

    peers: PeerAddresses

    def __init__(
        self,
        resolved: TableSubscriber[SubjectKey, PolicyEntry],
        contents: SlotContents,
        *,
        automata: Automata,
        sets: SharedSets,
        postponements: Postponements,
        proxy: Callable[[], ProxyRules],
    ) -> None:
        self._resolved, self._contents = resolved, contents
        self._automata, self._sets, self._proxy = automata, sets, proxy
        self._postponements = postponements
        self._restricted: dict[Identity, Entries | None] = {}
        """The entries that replace a subject's rows; None while they are not known."""
        self.isolated: set[Identity] = set()
        """Identities whose policy must isolate Docker networks."""
        self.stale: set[Identity] = set()
        """Subjects whose flows must be evaluated again, because a shared set has changed."""
        self._announced: dict[Identity, int] = {}
        """Sequence of the policy whose peers are announced, by subject."""

    def request(self, identity: Identity) -> None:
        """Request the addresses, automata and listeners of a subject's next policy."""
        shard = str(identity)
        sequence = self._resolved.sequence(shard)
        if sequence and self._announced.get(identity) != sequence:
            rows = self._resolved.rows(shard)
            entries: Entries = {key.key: entry for key, entry in rows.items()}
            old = self._contents.policy_of(identity).entries
            restricted: Entries | None = entries
            if is_for_pods(identity):
                restricted = self._postponements.restrict(identity, sequence, old=old, new=entries)
            self._restricted.pop(identity, None)
            if restricted is not entries:
                self._restricted[identity] = restricted
            special = [entry for entry in rows.values() if entry.names or entry.layer7]
            peers = distinguished_peers(entries.items())
            if not rows and is_host_version(identity):  # it keeps its entries, and so its peers
                peers = distinguished_peers(old.items())
            elif restricted and restricted is not entries:
                peers |= distinguished_peers(restricted.items())
            self.peers.set_pending(identity, peers)
            if restricted is not None:
                self._automata.want(identity, special)
                self._proxy().set_pending(identity, restricted if any(entry.layer7 for entry in special) else {})
            self._sets.set_pending(identity, rows)
            self._announced[identity] = sequence

    def request_again(self, identity: Identity) -> None:
        """Make the next request read the rows, even if their sequence has not changed."""
        self._announced.pop(identity, None)

    def is_prepared(self, identity: Identity) -> bool:
        """Return True if the requested addresses, automata and listeners exist."""
        if self._restricted.get(identity, {}) is None or (redirects := self._proxy().redirects(identity)) is None:
            return False
        self._automata.add_compiled(identity, redirects.automata)
        return self.peers.are_programmed(identity) and self._automata.are_settled(identity)

    def find_refusal(self, identity: Identity, refused: Refusals) -> Refusal | None:
        """Return why a subject's next policy cannot be activated, even if its entries fit."""
        if identity in self.isolated:
            rows = self._resolved.rows(str(identity))
            if rows and SubjectKey(identity, NETWORK_MARK) not in rows:  # no rows deny everything
                return NetworksNotIsolated(identity)
        for number in self._sets.pending_sets(identity):
            if not self._contents.slot(number):
                return NoPolicySlot(identity, self._contents.max_slots)
            if not self._sets.is_written(number):
                free = self._contents.capacity - self._contents.entries
                return PolicyDoesNotFit(identity, len(self._resolved.rows(str(number))), free)
            if outdated := refused.caused_by_set(identity, number):
                return outdated
        return self._redirects(identity).refusal or self._automata.why_refused(identity)

    def build_change(self, identity: Identity) -> SlotChange:
        """Return a subject's next policy in the form that the kernel takes."""
        slot = self._contents.slot(identity)
        rows: Iterable[tuple[PolicyKey, PolicyEntry]]
        if (restricted := self._restricted.get(identity)) is not None:
            rows = restricted.items()
        else:
            rows = ((key.key, row) for key, row in self._resolved.rows(str(identity)).items())
        desired = {key: entry_for(automaton_id(row.names)) if row.names else row for key, row in rows if not row.layer7}
        desired |= self._redirects(identity).entries
        desired |= self._sets.locate(desired)
        realised = self._contents.policy_of(identity)
        if not (desired or is_for_pods(identity)):  # deleted, but it may still be enforced
            return SlotChange(slot, identity, realised, realised.entries)
        return SlotChange(slot, identity, realised, desired, identity in self.stale)

    def forget(self, identity: Identity) -> None:
        """Withdraw all requests of a subject."""
        self._announced.pop(identity, None)
        self._restricted.pop(identity, None)
        self._postponements.forget(identity)
        self._sets.set_pending(identity, {})
        self.stale.discard(identity)
        self._automata.want(identity, ())
        self.peers.forget(identity)
        self._proxy().set_pending(identity, {})
        self._proxy().mark_enforced(identity)

    def _redirects(self, identity: Identity) -> Redirects:
        return self._proxy().redirects(identity) or Redirects()
