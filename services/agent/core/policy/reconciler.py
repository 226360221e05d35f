"""Keeps the BPF policy maps in sync with the policies of this node's pods.

It subscribes to the policy that the policy component computes for each local identity. Changes are
written in batches. Each batch is activated atomically and acknowledged, and its obsolete entries
are deleted after an RCU grace period. No other code writes cilia_policy_slots, cilia_policy_epoch
or cilia_policy.

An identity's new policy is activated only when:

- the policy has arrived completely;
- the ipcache has the addresses of the peers that it selects;
- the shared lists of peers and the DNS name patterns that it uses are in the BPF maps;
- Envoy has its HTTP and TLS rules;
- it is known which old denials must stay for now (:mod:`.postponement`).

Until then, the identity keeps its previous policy, even across a restart. Without a previous
policy, all its traffic is denied. A policy that does not fit into the map is retried when other
entries are freed. In the meantime, its identity loses the permissions that it withdraws
(:mod:`.withdrawal`), or with *lockdown* all permissions.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass
from itertools import filterfalse
from typing import Final

from msgspec.structs import replace

from cilia.contracts.agent import RuleNeeds
from cilia.contracts.ids import Identity, Revision
from cilia.contracts.shared_sets import is_shared_set
from cilia.contracts.tables import PolicyEntry, PolicyKey, SubjectKey
from cilia.runtime.concurrency.notify import AsyncSignal, Broadcast, Signal, Wakeup, finishes_within
from cilia.runtime.diagnostics.metrics import counter
from cilia.runtime.diagnostics.telemetry import span
from cilia.table.subscriber import TableSubscriber
from services.agent.base.errors import NoPolicySlot
from services.agent.core.policy.automata import Automata
from services.agent.core.policy.automaton_maps import automaton_of
from services.agent.core.policy.contents import SlotContents, SynchronizeRcu
from services.agent.core.policy.instructions import UNREALISED, name_rule_entries
from services.agent.core.policy.maps import PolicyMaps
from services.agent.core.policy.next_policies import NextPolicies, is_for_pods
from services.agent.core.policy.peers import PeerAddresses
from services.agent.core.policy.pending import PendingGroups, PolicyDelays
from services.agent.core.policy.plan import Plan, SlotChange, plan, plan_release, plan_withdrawal
from services.agent.core.policy.postponement import FindLagging, Postponements
from services.agent.core.policy.proxied import NoProxy, ProxyRules
from services.agent.core.policy.refusals import Refusal, Refusals
from services.agent.core.policy.shared_sets import SharedSets
from services.agent.core.policy.withdrawal import without_withdrawn

SHARD_WAIT_SECONDS: Final = 0.2
"""How long to wait for a shard before checking that its identity is still needed."""
RESERVE: Final = 1 / 8
"""Fraction of cilia_policy that identities of remote clusters must leave free."""

Acknowledge = Callable[[Mapping[Identity, Revision]], Awaitable[None]]
"""Publishes the policy sequences that are now enforced."""


@dataclass(slots=True)
class PolicyCounters:
    """Counters of the loop."""

    hand_overs: int = counter("batches of policy updates written to the kernel")
    identities: int = counter("identities whose policy changed in the kernel")
    refused: int = counter("identities whose policy did not fit in the BPF maps")


class PolicyReconciler(SlotContents):
    """Programs the policy of the local identities into the kernel. The supervisor runs ``run``."""

    def __init__(
        self,
        maps: PolicyMaps,
        resolved: TableSubscriber[SubjectKey, PolicyEntry],
        *,
        automata: Automata,
        acknowledge: Acknowledge,
        synchronize_rcu: SynchronizeRcu,
        find_lagging: FindLagging,
    ) -> None:
        super().__init__(maps, automata, synchronize_rcu)
        self._resolved = resolved
        self._acknowledge = acknowledge
        self._synchronize_rcu = synchronize_rcu
        self._wanted: set[Identity] = set()
        self._sets = SharedSets(self._slots, self._slot_policies)
        self._pending = PendingGroups()
        self._pending.add(self.slot_identities().values())
        self._causes: dict[Identity, str] = {}
        self._prepared_history = -1
        """The history of etcd for whose policy the ipcache has been prepared."""
        self._wakeup = Wakeup()
        self._progress = Broadcast()
        self.realised: dict[Identity, Revision] = {}
        """The enforced sequence of each identity's shard."""
        self.refused = Refusals(self.is_enforced, lambda: self.locks_down)
        self.locks_down = False
        """Deny all traffic of a refused identity, instead of keeping its older policy."""
        self.proxy: ProxyRules = NoProxy()
        self.postponements = Postponements(resolved, find_lagging, self.slot_identities().values())
        self.postponements.changed.subscribe(self._prepare_again)
        self._next = NextPolicies(
            resolved,
            self,
            automata=automata,
            sets=self._sets,
            postponements=self.postponements,
            proxy=lambda: self.proxy,
        )
        self.unconfirmed: set[Identity] = set()
        """Identities whose policy is in the kernel, but not yet in Envoy."""
        self.obstacle_finders: list[Callable[[RuleNeeds], Awaitable[dict[Identity, str]]]] = []
        self.counters = PolicyCounters()
        self.delays = PolicyDelays()
        self.before_history = AsyncSignal[int]()
        """Awaited before the first policy of a history of etcd."""
        self.before_activation = Signal[list[SlotChange]]()

    # Called by other subsystems

    @property
    def wanted(self) -> int:
        """Number of local identities."""
        return sum(map(is_for_pods, self._wanted))

    @property
    def locked_down(self) -> list[Identity]:
        """Identities whose traffic is all denied, because their policy does not fit."""
        return [each for each in self.refused if is_for_pods(each) and not self.is_enforced(each)]

    def ensure(self, identity: Identity) -> int:
        """Return the identity's slot, and start maintaining its policy.

        Raises:
            NoPolicySlot: The node has too many identities.
        """
        slot = self._slots.assign(identity)
        if identity not in self._wanted:
            self._wanted.add(identity)
            self._maps.store_identity(slot, identity)
            self._resolved.add_shard(str(identity))
            self._enqueue([identity])
        return slot

    def set_isolation(self, identity: Identity, *, is_required: bool) -> None:
        """Set whether an identity is locked down unless its policy isolates Docker networks."""
        if is_required != (identity in self._next.isolated):
            self._next.isolated ^= {identity}
            if identity in self._wanted:
                self._enqueue([identity])

    def release(self, identity: Identity) -> None:
        """Stop maintaining the policy of an identity that no longer has local endpoints."""
        if identity in self._wanted:
            self._wanted.discard(identity)
            self._next.isolated.discard(identity)
            self._resolved.drop_shard(str(identity))
            self._enqueue([identity])

    def unpin(self, subject: Identity) -> None:
        """Free the slot of a pinned policy."""
        self.pinned.discard(subject)
        self._enqueue([subject])

    def is_enforced(self, identity: Identity) -> bool:
        """Return True if any revision of the identity's policy is enforced."""
        realised = self.policy_of(identity)
        return realised.version.revision > 0 and (identity in self.realised or bool(realised.version.shapes))

    def read(self, identity: Identity) -> dict[PolicyKey, PolicyEntry]:
        """Read an identity's enforced entries from the kernel."""
        slot = self._slots.get(identity)
        entries = self._maps.read_entries(slot) if slot else {}
        rows = self._resolved.rows(str(identity)) if identity in self._wanted else {}
        for key, each in entries.items():
            if key.is_about_names:
                entries[key] = self._automata.with_patterns(identity, each)
            elif key.is_proxied:
                entries[key] = rows.get(SubjectKey(identity, key), each)
        return entries

    async def wait_realised(self, identity: Identity, revision: Revision) -> None:
        """Wait until an identity's policy is enforced. The caller must set a timeout.

        An empty shard must first reach ``revision``, because the policy component may not have seen
        the identity yet. A shard with rows shows that it has.

        Raises:
            PolicyDoesNotFit: The policy does not fit, and no older policy is enforced.
        """
        shard = str(identity)
        if not (self._resolved.shard_complete(shard) and self._resolved.rows(shard)):
            await self._resolved.wait_sequence(shard, 1)
            if not self._resolved.rows(shard):
                await self._resolved.wait_sequence(shard, revision)
        sequence = self._resolved.sequence(shard)
        while self.realised.get(identity, 0) < sequence and identity not in self.refused:
            self._enqueue([identity])
            await self._progress.wait()
        if identity in self.refused and not self.is_enforced(identity):
            raise self.refused[identity]

    async def wait_revision(self, revision: Revision) -> None:
        """Wait until the policy of ``revision`` is enforced or refused for every local identity."""
        for identity in tuple(self._wanted):
            while identity in self._wanted and self._resolved.sequence(str(identity)) < revision:
                # The identity may cease to be wanted meanwhile.
                await finishes_within(SHARD_WAIT_SECONDS, self._resolved.wait_sequence(str(identity), revision))
        waited = set(self._wanted)
        for identity in waited:
            self._enqueue([identity])
        while self._pending.contains_any(waited & self._wanted):
            await self._progress.wait()

    async def wait_permissions(self) -> None:
        """Wait until no kept denial hits an allowed flow. The caller must set a timeout."""
        await self._progress.wait_until(lambda: not self.postponements.delays_flows)

    def peers_known(self) -> None:
        """Wake the loop, because the ipcache has addresses that a policy may be waiting for."""
        self._wakeup.set()

    def proxy_changed(self) -> None:
        """Note that Envoy has rules that policy may wait for."""
        self._enqueue(filter(self.proxy.is_confirmed, self.unconfirmed))

    # the loops

    async def watch(self) -> None:
        """Queue changes of the resolved policy table, until cancelled."""
        async for changes in self._resolved.changes():
            self._causes.update((Identity(int(each.shard)), each.traceparent) for each in changes if each.traceparent)
            for identity in (Identity(int(each.shard)) for each in changes if each.upserts or each.removes):
                self._next.request_again(identity)  # a late delta changes rows at a sequence that was assumed
                if identity in self.realised:
                    self.delays.begin(identity)
            changed = [Identity(int(change.shard)) for change in changes]
            for identity in filterfalse(self.is_enforced, changed):  # a new pod waits for no other policy
                self._enqueue([identity])
            self._enqueue(filter(self.is_enforced, changed))

    async def run(self, peers: PeerAddresses) -> None:
        """Program queued policy changes until cancelled.

        Args:
            peers: Puts peers' addresses into the ipcache before their policy is activated.
        """
        self._next.peers = peers
        await self._synchronize_rcu()  # a previous agent may have died before it waited
        self._ensure_sets(self._sets.needed())
        self._wakeup.set()
        while True:
            await self._wakeup.wait()
            while (history := self._resolved.epoch - 1) > self._prepared_history:
                await self.before_history.emit(history)
                await peers.prepare(history)
                self._prepared_history = history
            free = self._pending.take(self._is_ready)
            with self._trace_span(free):
                await self._activate_batch(free & self._wanted)
            if free:
                self._progress.notify()
            for identity in free - self._wanted - self.pinned:
                self._release_slot(identity)
            await self._release_sets()
            if self.postponements.take_news():
                await self._acknowledge({})

    async def run_automata(self) -> None:
        """Keep the automata of the policies' name patterns in the kernel, until cancelled."""
        policies = self._slot_policies.values()
        await self._automata.run(
            lambda: {automaton_of(entry) for _, entry in name_rule_entries(policies)}, self._retry_refused
        )

    def _trace_span(self, identities: Iterable[Identity]) -> AbstractContextManager[None]:
        """Return a tracing span whose parent is one of the changes that caused this batch."""
        causes = {self._causes.pop(identity, "") for identity in identities} - {""}
        return span("realise", parent=min(causes)) if causes else nullcontext()

    def _is_ready(self, identity: Identity) -> bool:
        """Return True if an identity's slot can be written and its newest policy activated."""
        if self._resolved.has_unread(str(identity)):  # other identities may have to change with it
            return False
        is_prepared = identity not in self._wanted or is_shared_set(identity) or self._prepare(identity)
        return is_prepared and self._slots.get(identity) not in self.cleanups.busy

    def _prepare(self, identity: Identity) -> bool:
        """Request all that a policy depends on; returns True if it exists."""
        self._next.request(identity)
        has_sets = self._ensure_sets(self._sets.pending_sets(identity))
        return self._next.is_prepared(identity) and has_sets

    def _ensure_sets(self, numbers: Iterable[Identity]) -> bool:
        """Subscribe to shared sets; returns True if each is written or does not fit."""
        are_settled = True
        for number in numbers:
            with suppress(NoPolicySlot):  # its subjects are refused
                self.ensure(number)
                are_settled &= number in self.refused or (number in self.realised and self._sets.is_written(number))
        return are_settled

    async def _release_sets(self) -> None:
        """Release the shared sets that no policy refers to, and report that with sequence 0."""
        held = set(filter(is_shared_set, self._wanted))
        if held and (unused := held - self._sets.needed()):
            for number in unused:
                self.release(number)
            await self._acknowledge(dict.fromkeys(unused, Revision(0)))

    def _prepare_again(self, identities: Iterable[Identity]) -> None:
        for identity in identities:
            self._next.request_again(identity)
            self._enqueue([identity])

    def _enqueue(self, identities: Iterable[Identity]) -> None:
        self._pending.add(identities)
        self._wakeup.set()

    async def _activate_batch(self, identities: Iterable[Identity]) -> None:
        """Activate the policies of a batch of identities, if they are complete and fit."""
        complete = (each for each in sorted(identities) if self._resolved.shard_complete(str(each)))
        sequences = {each: Revision(self._resolved.sequence(str(each))) for each in complete}
        if not sequences:
            return
        free = self._free_entries
        refusals = {each: found for each in sequences if (found := self._next.find_refusal(each, self.refused))}
        changes = [self._next.build_change(each) for each in sequences if each not in refusals]
        self.before_activation.emit(changes)
        steps = plan(
            changes, policy_epoch=self._maps.policy_epoch, free=free, reserve=int(self._maps.capacity * RESERVE)
        )
        self._apply(steps)
        refused: list[Refusal] = [*refusals.values(), *steps.refused]
        if self.refused.record(sequences, refused):
            self._retry_refused()
        self.counters.refused += len(refused)
        for refusal in refused:
            del sequences[refusal.identity]
        news = self._take_acknowledgements(sequences)
        self._next.stale -= sequences.keys()
        self._requeue_set_users(set(filter(is_shared_set, (each.identity for each in changes))), steps)
        self.realised.update(sequences)
        for identity in filterfalse(is_shared_set, sequences):
            self._next.peers.mark_enforced(identity)
            self.postponements.mark_enforced(identity, sequences[identity])
            self.proxy.mark_enforced(identity)
        self.counters.hand_overs += bool(steps.after)
        self.counters.identities += len(steps.after)
        self.delays.end(sequences)
        self._progress.notify()
        if steps.cleanup:
            self.cleanups.add(steps.after, steps.cleanup, self._retry_refused)
        for refusal in refused:
            if self.refused.needs_lockdown(refusal, self.cleanups.entries):
                self._lock_down(refusal.identity)
            elif self.refused.needs_withdrawal(refusal, self.cleanups.entries):
                self._withdraw(refusal.identity)
        if self.postponements.take_news() or news:
            await self._acknowledge(news)

    def _withdraw(self, identity: Identity) -> None:
        """Take from a refused identity what its newest policy withdraws, or else everything."""
        change = self._next.build_change(identity)
        old = change.realised.entries
        if is_shared_set(identity):
            kept = {key: entry for key, entry in change.desired.items() if key in old}
        else:
            kept = without_withdrawn(old, change.desired, self._automata.is_part_of)
        if kept == old:
            return
        if len(kept.keys() - old.keys()) > self._free_entries + sum(
            not old[key].deny for key in old.keys() - kept.keys()
        ):
            self._lock_down(identity)
            return
        steps = plan_withdrawal(replace(change, desired=kept))
        self._apply(steps)
        self._requeue_set_users({identity} if is_shared_set(identity) else set(), steps)
        self._retry_refused()

    def _lock_down(self, identity: Identity) -> None:
        """Empty a refused identity's slot. That needs no free entry, and denies open flows too."""
        slot = self._slots.get(identity)
        if is_shared_set(identity):
            self._enqueue(
                each for each in self._wanted if identity in self._sets.pending_sets(each) and self.is_enforced(each)
            )
            return
        steps = plan_release(slot, self._slot_policies[slot])
        self._apply(steps)
        self.realised.pop(identity, None)
        self.cleanups.add([slot], steps.cleanup, self._retry_refused)

    def _requeue_set_users(self, sets: set[Identity], steps: Plan) -> None:
        """Queue the subjects that depend on some shared sets that have just been planned."""
        if sets:
            self._wakeup.set()
        if changed := {each for each in sets if self._slots.get(each) in steps.after}:
            self._next.stale.update(self._sets.restricting_subjects(changed))
            for subject in self._next.stale:
                self._enqueue([subject])
            self._retry_refused()

    def _take_acknowledgements(self, sequences: Mapping[Identity, Revision]) -> dict[Identity, Revision]:
        """Return the sequences to acknowledge now, and remember those that Envoy lacks."""
        news = {}
        for identity, sequence in sequences.items():
            if not self.proxy.is_confirmed(identity):
                self.unconfirmed.add(identity)
            elif identity in self.unconfirmed or self.realised.get(identity) != sequence:
                self.unconfirmed.discard(identity)
                news[identity] = sequence
        return news

    def _release_slot(self, identity: Identity) -> None:
        """Empty an identity's slot. The slot is freed once its entries have been deleted."""
        slot = self._slots.get(identity)
        if not slot:
            self._forget_peers(identity)
            return
        steps = plan_release(slot, self._slot_policies.get(slot, UNREALISED))
        self._apply(steps)
        self.realised.pop(identity, None)
        self.delays.forget(identity)
        self.refused.pop(identity, None)
        self.cleanups.add([slot], steps.cleanup, lambda: self._on_slot_emptied(identity, slot))

    def _on_slot_emptied(self, identity: Identity, slot: int) -> None:
        if identity in self._wanted:  # it has come back meanwhile
            self._enqueue([identity])
            self._retry_refused()
            return
        self._forget_peers(identity)
        self._maps.store_identity(slot, Identity(0))
        self._slots.release(identity)
        self._retry_refused()

    def _forget_peers(self, identity: Identity) -> None:
        self.unconfirmed.discard(identity)
        self._next.forget(identity)

    def _retry_refused(self) -> None:
        """Retry the policies that did not fit, because other entries may have been freed."""
        for identity in self.refused:
            self._enqueue([identity])
        self._wakeup.set()
