"""Keeps a denial that a new policy lifts, until the node at the flow's other end has caught up.

That node may still allow what its own new policy denies, so the flow would pass although both
versions forbid it. The policy component flags the revisions in which this can happen. If such a
revision lifts a denial here, the agent asks which peers lag, and what their policies limit:

- With a response, only the denials of those flows stay. No allowed flow waits for a lagging node.
- Without one, or while too many peers lag, all denials stay: the node enforces "old and new".

The old denials come from the kernel, so they outlast the agent. See
docs/internals/tables.md.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from cilia.abi.enums import ProxyRule
from cilia.bus import Bus
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.layer7 import Layer7, Unmatched
from cilia.contracts.realisation import POLICY_KNOWN, Grants, LaggingPeers, Postponed, WaitKnown
from cilia.contracts.tables import NO_NAMES, PolicyEntry, SubjectKey
from cilia.model.entries.access import Limits
from cilia.model.entries.kept_denials import OTHER_PODS, PeerLimits, PolicyChange
from cilia.runtime.concurrency.notify import Signal, Wakeup, finishes_within
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.text.lists import join_few
from cilia.table.subscriber import TableSubscriber
from services.agent.core.policy.automaton_maps import automaton_id, entry_for
from services.agent.core.policy.instructions import Entries

log = logging.getLogger(__name__)

REQUEST_SECONDS: Final = 0.5
"""After this time without a response, the withdrawals of a policy are activated alone."""
FIRST_RETRY_SECONDS: Final = 0.02
MAX_RETRY_SECONDS: Final = 1.0
FEW_PEERS: Final = 32
MANY_PEERS: Final = 4096
ACKNOWLEDGEMENT_SECONDS: Final = 0.5
"""Until then, more than FEW_PEERS lagging peers are awaited, because that is cheaper than listing
them on every node.
"""
WARN_AFTER_SECONDS: Final = 5.0
_LEARNS_ONLY: Final = entry_for(automaton_id(NO_NAMES))
_ALL_DENIALS: Final = Postponed(Revision(0), is_for_all_pods=True)

FindLagging = Callable[[Revision, tuple[Grants, ...], int], Awaitable[LaggingPeers | None]]
"""Asks about some grants as of a revision, for a maximum number of peers; None without response."""


@dataclass(slots=True)
class _Case:
    """A subject whose newest policy lifts denials.

    Attributes:
        sequence: The sequence of the policy that ``grants`` describes.
        asked: The sequence of the policy that ``response`` is about.
        has_waited: A request has ended since the subject's last policy that followed a response.
        outcome: What its next policy postpones.
    """

    began: float
    grants: tuple[Grants, ...] = ()
    sequence: int = 0
    asked: int = 0
    response: LaggingPeers | None = None
    has_waited: bool = False
    outcome: Postponed | None = None


class Postponements:
    """The denials that this node keeps. The supervisor runs ``run``.

    Args:
        inherited: The subjects whose policy the previous agent left in the kernel.

    Attributes:
        changed: Emitted with the subjects whose next policy has to be prepared again.
    """

    def __init__(
        self, resolved: TableSubscriber[SubjectKey, PolicyEntry], find: FindLagging, inherited: Iterable[Identity]
    ) -> None:
        self._resolved, self._find = resolved, find
        self._cleared = dict.fromkeys(inherited, 0)
        """By subject that has had a policy, the latest sequence that lost all its kept denials."""
        self._cases: dict[Identity, _Case] = {}
        self._enforced: dict[Identity, Postponed] = {}
        self._reported: Postponed | None = None
        self._awaited: tuple[NodeName, ...] = ()
        self._wakeup = Wakeup()
        self.changed = Signal[Iterable[Identity]]()

    @property
    def state(self) -> Postponed | None:
        """What the policies in the kernel postpone; None if they are all complete."""
        if not (found := self._enforced.values()):
            return None
        return Postponed(min(each.checked for each in found), any(each.is_for_all_pods for each in found))

    @property
    def delays_flows(self) -> bool:
        """Whether the kernel may still deny a flow that the newest policies allow."""
        return not all(each.checked for each in self._enforced.values())

    def take_news(self) -> bool:
        """Return True if :attr:`state` has changed since the last call."""
        before, self._reported = self._reported, self.state
        return before != self._reported

    def warnings(self) -> Iterator[str]:
        """Yield a description of the permissions that have been waiting for some time."""
        overdue = asyncio.get_running_loop().time() - WARN_AFTER_SECONDS if self._enforced else 0
        delayed = (each for each, found in self._enforced.items() if not found.checked and each in self._cases)
        if subjects := [str(each) for each in sorted(delayed) if self._cases[each].began <= overdue]:
            cause = f"{join_few(self._awaited)} enforce it too" if self._awaited else "the policy component responds"
            yield f"the new permissions of a policy change for identities {join_few(subjects)} wait until {cause}"

    def restrict(self, subject: Identity, sequence: int, *, old: Entries, new: Entries) -> Entries | None:
        """Return the entries to activate in place of ``new``; None until a request has ended."""
        caution = self._resolved.caution(str(subject))
        if subject not in self._cases and caution <= self._cleared.get(subject, caution):
            return new
        if old == new or not (change := PolicyChange(_as_rows(old, new), new)).directions:
            self._cases.pop(subject, None)
            return new
        case = self._cases.setdefault(subject, _Case(asyncio.get_running_loop().time()))
        case.grants, case.sequence = tuple(_list_grants(subject, change)), sequence
        if (response := case.response) and caution <= case.asked and response.since <= sequence:
            restricted = change.keep_denials(_limits_for(subject, response))
            checked = Revision(0) if restricted.delays_flows else response.revision
            case.outcome = Postponed(checked) if restricted.denies_more else None
            return restricted.entries
        if not case.has_waited:
            case.outcome = None
            self._wakeup.set()
            return None
        case.outcome = _ALL_DENIALS
        return change.keep_denials(None).entries

    def mark_enforced(self, subject: Identity, sequence: int) -> None:
        """Record that the kernel has the entries that :meth:`restrict` last returned."""
        if (case := self._cases.get(subject)) and case.outcome:
            self._enforced[subject], case.has_waited = case.outcome, case.outcome.is_for_all_pods
        else:
            self.forget(subject)
            self._cleared[subject] = sequence

    def forget(self, subject: Identity) -> None:
        """Forget a subject that has no policy any more."""
        for store in (self._cleared, self._cases, self._enforced):
            store.pop(subject, None)

    async def run(self) -> None:
        """Ask about the subjects that keep denials, less and less often, until cancelled."""
        seconds = FIRST_RETRY_SECONDS
        while True:
            if await self._wakeup.wait(seconds if self._cases else None):
                seconds = FIRST_RETRY_SECONDS / 2
            if self._cases:
                seconds = max(min(2 * seconds, MAX_RETRY_SECONDS), await self._ask())

    async def _ask(self) -> float:
        """Ask once about all cases, and return the minimum delay before the next request."""
        cases = {subject: (case, case.sequence) for subject, case in self._cases.items()}
        waited = asyncio.get_running_loop().time() - min(case.began for case, _ in cases.values())
        grants = tuple(each for case, _ in cases.values() for each in case.grants)
        revision = Revision(max(sequence for _, sequence in cases.values()))
        response = await self._find(revision, grants, FEW_PEERS if waited < ACKNOWLEDGEMENT_SECONDS else MANY_PEERS)
        self._awaited = response.nodes if response else ()
        if response and response.since:
            await finishes_within(REQUEST_SECONDS, self._wait_sequence(cases, response.since))
        changed = []
        for subject, (case, sequence) in cases.items():
            before = case.asked, case.response
            if response and not response.are_too_many:
                case.asked, case.response = sequence, response
            if before != (case.asked, case.response) or case.outcome in (None, _ALL_DENIALS):
                case.has_waited = True
                changed.append(subject)
        self.changed.emit(changed)
        return response.retry_seconds if response else 0.0

    async def _wait_sequence(self, subjects: Iterable[Identity], sequence: int) -> None:
        for subject in subjects:
            await self._resolved.wait_sequence(str(subject), sequence)


def _as_rows(old: Entries, new: Entries) -> Entries:
    """Return the kernel's entries, with rows in place of the rules that may admit no pod.

    The map does not record whether the HTTP rules of a ``toFQDNs`` entry also apply to pods. This
    function assumes the new policy's rules for that entry, or else that no pod passes.
    """
    rows = dict(old)
    for key, entry in old.items():
        if entry == _LEARNS_ONLY:
            rows[key] = replace(entry, names=NO_NAMES)
        elif key.is_proxied and not entry.precedence & ProxyRule.LISTENER:
            rows[key] = new.get(key) or replace(entry, layer7=Layer7((), Unmatched.DENY))
    return rows


def _list_grants(subject: Identity, change: PolicyChange) -> Iterator[Grants]:
    for egress, direction in change.directions.items():
        is_listed = OTHER_PODS not in direction.gainers and len(direction.gainers) <= FEW_PEERS
        yield Grants(subject, egress, tuple(sorted(direction.gainers)) if is_listed else None)


def _limits_for(subject: Identity, response: LaggingPeers) -> Mapping[bool, Mapping[Identity, PeerLimits]]:
    found: dict[bool, dict[Identity, PeerLimits]] = {False: {}, True: {}}
    for each in response.limits:
        if subject in each.subjects:
            by_cell = {(protocol, port, bits): Limits(limits) for protocol, port, bits, limits in each.ports}
            found[each.egress] |= dict.fromkeys(each.peers, by_cell)
    return found


async def find_lagging_peers(
    bus: Bus, revision: Revision, grants: tuple[Grants, ...], max_peers: int
) -> LaggingPeers | None:
    """Ask the policy component about some grants; None if it does not respond."""
    request = WaitKnown(Identity(0), revision, 0.0, grants=grants, max_peers=max_peers)
    try:
        response = await bus.call(POLICY_KNOWN, request, timeout=REQUEST_SECONDS)
    except (Refused, Unavailable) as error:
        log.info("failed to find the nodes that lack policy revision %d, will retry: %s", revision, error)
        return None
    return response.lagging or LaggingPeers(revision)  # a component of release 0.4 tracks no withdrawals
