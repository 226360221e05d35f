"""Syncs Kubernetes objects to the policy or loadbalancer component.

Differences are sent in batches. A rejected object does not block the others. A rejected policy is
replaced by a stricter version, a rejected BackendTLSPolicy closes its Services, an invalid route is
removed, and other objects keep their stored version. An object is retried unless it is invalid
itself.
"""

import asyncio
import json
import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

from cilia.client.policy_fitting import find_fit
from cilia.contracts.egress import EgressPolicySpec
from cilia.contracts.kinds import edition_of, kind_of
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.recovery import KUBERNETES
from cilia.contracts.service_objects import ServiceSpec
from cilia.manifests.documents import Value
from cilia.manifests.objects import write_json
from cilia.model.policy.language.left_out import LEFT_OUT, read_annotation
from cilia.model.policy.reduction.second_names import rename, second_key
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.runtime.diagnostics.metrics import counter
from cilia.runtime.errors import NoResponders, Refused, Unavailable
from services.kubernetes.imports.batch_queue import BatchQueue
from services.kubernetes.imports.gateways import (
    GATEWAY_KINDS,
    KEPT_IF_INVALID,
    ROUTE_KINDS,
    TLS_POLICY,
    without_validation,
)
from services.kubernetes.imports.inventory import Inventory
from services.kubernetes.imports.objects import Rank
from services.kubernetes.imports.owners import POLICY, Client, LeaderTermEnded
from services.kubernetes.imports.services import reduce_service, request_text
from services.kubernetes.imports.sources import Sources

log = logging.getLogger(__name__)

FIRST_BACKOFF_SECONDS: Final = 0.05
MAX_BACKOFF_SECONDS: Final = 1.0
SHORT_TEXT: Final = 4096
"""Up to this many characters are parsed on the event loop, which is faster than using a thread."""
CONFIRM_BATCH_SIZE: Final = 16
RELEASE_CHECK_SECONDS: Final = 5.0
"""How long new kinds are not sent again while a process is too old for them. Each attempt takes
seconds, during which no other object is imported.
"""
_SENT_APART: Final = {Rank.TRUST, Rank.CONTENDER}
"""Ranks that share no request with another, because their order matters even after a rejection."""
_DELETIONS: Final = {ServiceSpec.kind: Rank.RELEASE, TLS_POLICY: Rank.END_OF_TRUST}
_LABEL: Final = "cilia.io/rejected-policy"
_NO_NODE: Final = {"matchExpressions": [{"key": _LABEL, "operator": each} for each in ("Exists", "DoesNotExist")]}


def awaits_upgrade(problem: Problem) -> bool:
    """Return True if objects are refused only because a process may not know their kind."""
    return problem.code is ProblemCode.CONFLICT and problem.field == "kind"


class ObjectChange(NamedTuple):
    """A change of one object: its document and the text to send. Both are empty for a deletion."""

    rank: Rank
    key: str
    document: str = ""
    text: str = ""
    created: str = ""


class Refusal(NamedTuple):
    """The rejection of a document. It is final if the document would be invalid in any cluster."""

    document: str
    problem: Problem
    is_final: bool
    left_out: str = ""
    """How the policy that is stored in its place differs from it; empty if there is none."""
    stored_as: str = ""
    """The key of that policy. It is a second key if another source has the policy's name."""


@dataclass(slots=True)
class ImportCounters:
    """Metrics of the importers."""

    applied: int = counter("Kubernetes objects imported into Cilia")
    removed: int = counter("imported Kubernetes objects removed from Cilia")
    refusals: int = counter("versions of Kubernetes objects that were rejected")


class Importer:
    """Imports objects into one component: policy or loadbalancer.

    Args:
        refused: Called with the key of each newly rejected object.

    Attributes:
        refusals: The current rejections, by key.
    """

    def __init__(
        self,
        client: Client,
        *,
        sources: Sources,
        inventory: Inventory,
        refused: Callable[[str], None],
        counters: ImportCounters,
    ) -> None:
        self.refusals: dict[str, Refusal] = {}
        self._client, self._sources, self._inventory = client, sources, inventory
        self._refused, self._counters = refused, counters
        self._rounds = BatchQueue(client.max_objects)
        self._suspects: set[str] = set()
        """Keys in requests that got no response. Each is resent alone, as it may be the cause."""
        self._awaited: set[str] = set()
        """The BackendTLSPolicies that were neither stored nor rejected when a round began."""
        self._too_new: tuple[Problem, float] | None = None
        """The last refusal of a new kind, and the time until which it stands."""
        self._clock = asyncio.get_running_loop().time

    def enqueue(self, key: str) -> None:
        """Queue an object for comparison, if this importer handles its kind."""
        if kind_of(key) in self._client.owner.kinds:
            self._rounds.add(key)
            if (second := second_key(key, KUBERNETES)) in self._inventory.stored:
                self._rounds.add(second)

    def retry_now(self) -> None:
        """Retry the rejected objects without waiting for their backoff."""
        for key, refusal in self.refusals.items():
            if not refusal.is_final:
                self._rounds.add(key)

    async def run(self) -> None:
        """Send the differences between Kubernetes and etcd until cancelled.

        Raises:
            LeaderTermEnded: This replica is no longer the leader.
        """
        backoff = Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)
        await self._inventory.reach_in_time(1)
        while True:
            keys = await self._next_round()
            try:
                await self._client.fence_and_sync()
                for batch in self._split_batches(await self._plan(keys)):
                    await self._import_batch(batch)
                backoff.reset()
            except LeaderTermEnded:
                raise
            except Unavailable as error:
                log.log(
                    logging.DEBUG if backoff.failures else logging.WARNING,
                    "failed to import Kubernetes objects, will retry: %s",
                    error,
                )
                for key in keys:
                    (self._rounds.retry if key in self._suspects else self._rounds.add)(key)
                await backoff.sleep()

    async def _next_round(self) -> list[str]:
        first, known = await self._rounds.take(), []
        async with self._sources.turn:
            time_slice = TimeSlice()
            for key in dict.fromkeys(first + self._rounds.take_now()):
                if self._sources.is_safe_to_sync(key):
                    known.append(key)
                await time_slice.maybe_yield()
        return known

    async def _plan(self, keys: Sequence[str]) -> list[ObjectChange]:
        steps, time_slice = [], TimeSlice()
        self._awaited = set(filter(self._is_awaited, self._awaited.union(keys)))
        holds_routes = not self._awaited.issubset(keys)
        for key in keys:
            if holds_routes and kind_of(key) in ROUTE_KINDS and self._sources.get(key):
                self._rounds.retry(key)
            elif step := self._plan_change(key):
                steps.append(step)
            await time_slice.maybe_yield()
        return sorted(steps, key=lambda step: (step.rank, step.created))

    def _is_awaited(self, key: str) -> bool:
        found = self._sources.get(key) if kind_of(key) == TLS_POLICY else None
        return found is not None and key not in self.refusals and not self._inventory.has(key, found.document)

    def _plan_change(self, key: str) -> ObjectChange | None:
        found, refusal = self._sources.get(key), self.refusals.get(key)
        if not found and self._sources.get(self._inventory.original_key_of(key)):
            return None
        document = found.document if found else ""
        is_done = self._inventory.has(key, document)
        if is_done or (refusal and refusal.document != document):
            self.refusals.pop(key, None)
            self._suspects.discard(key)
            self._rounds.forget(key)
        if is_done:
            return None
        if found and document:
            return ObjectChange(found.rank, key, document, request_text(found), found.created)
        return ObjectChange(_DELETIONS.get(kind_of(key), Rank.REMOVAL), key)

    def _split_batches(self, steps: Sequence[ObjectChange]) -> Iterator[list[ObjectChange]]:
        """Split the steps, in order, into batches that each fit into one request."""
        batch, characters = list[ObjectChange](), 0
        for step in steps:
            characters += len(step.text)
            is_full = len(batch) == self._client.max_objects or characters > self._client.max_characters
            is_apart = batch and step.rank is not batch[-1].rank and {step.rank, batch[-1].rank} & _SENT_APART
            if batch and (
                is_full
                or is_apart
                or bool(step.text) != bool(batch[0].text)
                or {step.key, batch[0].key} & self._suspects
            ):
                yield batch
                batch, characters = [], len(step.text)
            batch.append(step)
        if batch:
            yield batch

    async def _import_batch(self, batch: list[ObjectChange]) -> None:
        invalid = await self._find_invalid(batch) if batch[0].text else {}
        await self._send(
            [step for step in batch if step not in invalid] if batch[0].text else await self._confirm_deletions(batch)
        )
        for step, fault in invalid.items():
            await self._record_rejection(step, Problem(ProblemCode.INVALID, fault), is_final=True)
        for step in batch:
            if step.text and step.key in self.refusals and kind_of(step.key) == ServiceSpec.kind:
                await self._import_reduced_service(step)

    async def _find_invalid(self, batch: list[ObjectChange]) -> dict[ObjectChange, str]:
        """Parse the objects, and return the fault of each invalid one."""
        known = {step.key: self.refusals[step.key] for step in batch if step.key in self.refusals}
        fresh = [step for step in batch if step.key not in known]

        def read() -> dict[str, str]:
            return {step.key: self._client.owner.why_invalid(step.text) for step in fresh}

        is_short = sum(len(step.text) for step in fresh) <= SHORT_TEXT
        faults = read() if is_short else await asyncio.to_thread(read)
        faults |= {key: refusal.problem.message for key, refusal in known.items() if refusal.is_final}
        return {step: faults[step.key] for step in batch if faults.get(step.key)}

    async def _confirm_deletions(self, batch: list[ObjectChange]) -> list[ObjectChange]:
        """Return the deletions that the API server confirms. The others are retried later."""
        turns = asyncio.Semaphore(CONFIRM_BATCH_SIZE)

        async def confirm(key: str) -> bool:
            try:
                async with turns:
                    if await self._sources.is_unwanted(self._inventory.original_key_of(key) or key):
                        return True
            except Unavailable as error:
                log.info("failed to confirm with the API server that %s was deleted, will retry: %s", key, error)
            self._rounds.retry(key)
            return False

        responses = await asyncio.gather(*(confirm(step.key) for step in batch))
        return [step for step, is_gone in zip(batch, responses, strict=True) if is_gone]

    async def _send(self, batch: list[ObjectChange]) -> None:
        """Send a batch. If it is rejected, resend it without the named object, or else in
        halves.
        """
        parts, rejected = [batch], []
        while parts:
            if not (part := parts.pop()) or not (problem := await self._request(part)):
                continue
            named = problem.message.partition(" ")[0].removesuffix(":")
            if awaits_upgrade(problem) and (new := _find_too_new(part, problem)):
                rejected += [(step, problem) for step in part if step.key in new]
                parts.append([step for step in part if step.key not in new])
            elif blamed := next((step for step in part if step.key == named or len(part) == 1), None):
                rejected.append((blamed, problem))
                parts.append([step for step in part if step is not blamed])
            else:
                parts += part[len(part) // 2 :], part[: len(part) // 2]
        for step, problem in rejected:  # last, so that a reduced policy takes only the remaining space
            await self._record_rejection(step, problem, is_final=False)

    async def _request(self, steps: Sequence[ObjectChange]) -> Problem | None:
        if self._too_new and self._clock() < self._too_new[1] and _find_too_new(steps, self._too_new[0]):
            return self._too_new[0]
        try:
            if steps[0].text:
                await self._client.apply([step.text for step in steps])
                self._counters.applied += len(steps)
            else:
                await self._client.delete([step.key for step in steps])
                self._counters.removed += len(steps)
        except Refused as refused:
            if awaits_upgrade(refused.problem):
                self._too_new = refused.problem, self._clock() + RELEASE_CHECK_SECONDS
            return refused.problem
        except Unavailable as error:
            if not isinstance(error, NoResponders):
                self._suspects.update(step.key for step in steps)
            raise
        if self._too_new and _find_too_new(steps, self._too_new[0]):
            self._too_new = None
            self.retry_now()
        return None

    async def _import_reduced_service(self, step: ObjectChange) -> None:
        """Import only the ClusterIPs and node ports of a rejected Service, if they have changed.

        Pods depend on them, and Kubernetes may give the previous values to another Service.
        """
        document, stored = reduce_service(step.document), await self._inventory.read_document(step.key)
        if document != step.document and document != (stored and reduce_service(stored)):
            await self._request([ObjectChange(step.rank, step.key, document, document)])

    async def _block_egress(self, step: ObjectChange) -> bool:
        """Store a stand-in, unless an accepted version is stored. Return False if that fails."""
        document, stored = without_gateways(step.document), await self._inventory.read_document(step.key)
        if stored and (stored == document or stored != without_gateways(stored)):
            return True
        return not await self._request([ObjectChange(step.rank, step.key, document, document)])

    async def _close_backends(self, step: ObjectChange) -> bool:
        """Replace a BackendTLSPolicy with a stand-in. Return False if that fails."""
        document = without_validation(step.document)
        change = ObjectChange(step.rank, step.key, document, document)
        return self._inventory.has(step.key, document) or not await self._request([change])

    async def _record_rejection(self, step: ObjectChange, problem: Problem, *, is_final: bool) -> None:
        """Record a rejection. A policy is reduced first, because a rejection counts as imported."""
        key, document, may_improve = step.key, "", False
        if step.text and self._client.owner is POLICY and not awaits_upgrade(problem):
            self._suspects.add(step.key)
            source, second = json.loads(step.document), second_key(key, KUBERNETES)
            if second and not self._sources.get(second) and await self._inventory.is_key_taken(key):
                key, source = second, rename(source, second)
            document, may_improve = await store_reduced(self._client, self._inventory, key, source)
        if step.text and kind_of(key) == EgressPolicySpec.kind:
            may_improve = not await self._block_egress(step)
        if step.text and kind_of(key) == TLS_POLICY and not awaits_upgrade(problem):
            may_improve = not await self._close_backends(step)
        is_of_gateway = kind_of(key) in GATEWAY_KINDS
        if is_of_gateway and is_final and kind_of(key) not in KEPT_IF_INVALID and key in self._inventory.stored:
            may_improve = bool(await self._request([ObjectChange(Rank.REMOVAL, key)]))
        self._suspects.discard(step.key)
        if document and document == step.document:
            return
        if may_improve or not is_final:
            self._rounds.retry(step.key)
        previous, left_out = self.refusals.get(step.key), read_annotation(document, LEFT_OUT)
        stored_as = key if document else ""
        known = previous and (previous.problem.code, previous.problem.field, previous.left_out, previous.stored_as)
        if known != (problem.code, problem.field, left_out, stored_as):
            level = logging.INFO if is_of_gateway else logging.WARNING  # it may be another controller's
            log.log(level, "failed to import %s: %s", step.key, problem.message)
            self.refusals[step.key] = Refusal(step.document, problem, is_final, left_out, stored_as)
            self._counters.refusals += 1
            self._refused(step.key)


def _find_too_new(steps: Sequence[ObjectChange], problem: Problem) -> set[str]:
    return {step.key for step in steps if step.text and edition_of(step.key) >= edition_of(problem.value)}


def without_gateways(document: str) -> str:
    """Return a policy that selects the same packets, and has no gateway for them.

    Without a stand-in, the policy's pods would leave the cluster with their nodes' addresses.
    """
    body = json.loads(document)
    spec = body["spec"] if isinstance(body.get("spec"), dict) else {}
    kept = {key: spec[key] for key in ("selectors", "destinationCIDRs", "excludedCIDRs") if key in spec}
    head = {"apiVersion": body["apiVersion"], "kind": body["kind"], "metadata": {"name": body["metadata"]["name"]}}
    return write_json(head | {"spec": kept | {"egressGateway": {"nodeSelector": _NO_NODE}}})


async def store_reduced(client: Client, inventory: Inventory, key: str, source: Value) -> tuple[str, bool]:
    """Return the document that stands in for a source, if any, and whether a retry may improve it.

    Raises:
        Unavailable: etcd or the policy component does not respond.
    """
    stored = await inventory.read_document(key)
    fit = await find_fit(key, source, stored, client.dry_run_policy)
    for document in fit.documents:
        with suppress(Refused):  # the cluster may have changed since the dry run
            if document != stored:
                await client.apply([document], allow_overflow=True)
            return document, fit.best not in ("", document)
    return "", bool(fit.best or fit.documents)
