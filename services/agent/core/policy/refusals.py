"""Tracks the identities whose policy does not fit into the BPF maps, and their lockdown. No I/O."""

import logging
from collections.abc import Callable, Iterable

from cilia.contracts.host_policy import is_host_version
from cilia.contracts.ids import Identity
from cilia.contracts.shared_sets import is_shared_set
from services.agent.base.errors import NetworksNotIsolated, NoPolicySlot, PatternsDoNotFit, PolicyDoesNotFit

log = logging.getLogger(__name__)

Refusal = PolicyDoesNotFit | PatternsDoNotFit | NoPolicySlot | NetworksNotIsolated


class Refusals(dict[Identity, Refusal]):
    """Why the newest policy of an identity, or a shared set, is not in the kernel.

    Args:
        in_force: Returns True if any revision of an identity's policy is enforced.
        locks_down: Returns True if a refused identity loses its older policy.
    """

    def __init__(self, in_force: Callable[[Identity], bool], locks_down: Callable[[], bool]) -> None:
        super().__init__()
        self._in_force = in_force
        self._locks_down = locks_down

    def record(self, attempted: Iterable[Identity], refused: Iterable[Refusal]) -> bool:
        """Store the outcome of a batch. Return True if a refused shared set has been written."""
        known = {identity: self.pop(identity, None) for identity in attempted}
        for refusal in refused:
            if known[refusal.identity] is None and is_host_version(refusal.identity):
                log.error("%s; the node keeps its previous host policy", refusal)
            elif known[refusal.identity] is None:
                keeps = self._in_force(refusal.identity) and not self._loses_policy(refusal)
                log.error("%s; the identity %s", refusal, "gets no new permissions" if keeps else "is locked down")
            self[refusal.identity] = refusal
        return any(was and is_shared_set(each) and each not in self for each, was in known.items())

    def caused_by_set(self, identity: Identity, number: Identity) -> Refusal | None:
        """Return an identity's refusal if lockdown forbids it to use an outdated shared set."""
        if self._locks_down() and isinstance(outdated := self.get(number), PolicyDoesNotFit):
            return PolicyDoesNotFit(identity, outdated.wanted, outdated.free)
        return None

    def needs_lockdown(self, refusal: Refusal, freeing: int) -> bool:
        """Return True if an identity must lose its previous policy.

        Args:
            freeing: Entries that cleanups are about to free. A cleanup ends with another attempt.
        """
        return self._loses_policy(refusal) and self._outlasts(refusal, freeing)

    def needs_withdrawal(self, refusal: Refusal, freeing: int) -> bool:
        """Return True if an identity must lose the permissions that its newest policy withdraws."""
        return not is_host_version(refusal.identity) and self._outlasts(refusal, freeing)

    def _outlasts(self, refusal: Refusal, freeing: int) -> bool:
        """Return True if an older policy is enforced, and no pending cleanup ends the refusal."""
        is_passing = isinstance(refusal, PolicyDoesNotFit) and 0 < refusal.wanted - refusal.free <= freeing
        return not is_passing and self._in_force(refusal.identity)

    def _loses_policy(self, refusal: Refusal) -> bool:
        if is_host_version(refusal.identity):  # a lockdown has no probation
            return False
        # An older policy would let in the containers that start later.
        return self._locks_down() or isinstance(refusal, NetworksNotIsolated)
