"""Handles the agents' reports, and the users' requests about host firewalls."""

import asyncio
import logging
import time
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from typing import Final, TypeVar

from msgspec import json, structs

from cilia.bus.rpc.calls import Calls
from cilia.contracts import host_policy
from cilia.contracts.host_policy import (
    ConfirmHosts,
    GetHostVersion,
    HostReport,
    HostsConfirmed,
    HostsListed,
    HostState,
    HostVersionContent,
    HostVersionOffered,
    ListHosts,
    OfferHostVersion,
    VersionPart,
    digest_of,
    is_host_version,
    may_have_number,
)
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.messages import Empty, Problem, ProblemCode
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.language.parse import CCNP, CIDR_GROUP
from cilia.model.policy.stored.policies import prefixes_of
from cilia.model.policy.stored.recovery import load_policy
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.kvstore import Op, Txn, absent, delete, put, unchanged
from cilia.store.kvstore.limits import Limits
from cilia.store.replica.history import check_text
from services.policy.changes.errors import ATTEMPTS
from services.policy.hosts.cache import UNASSIGNED
from services.policy.hosts.plan import Writes, next_attempt
from services.policy.hosts.records import Assigned, Version
from services.policy.resolution.informer import PolicyInformer

log = logging.getLogger(__name__)

T = TypeVar("T")
MAX_REASON_CHARACTERS: Final = 1000
PAGE_BYTES: Final = 256 << 10
ASSIGN_SECONDS: Final = 3.0


@dataclass(frozen=True, slots=True)
class HostRequests:
    """The handlers, which every replica serves."""

    informer: PolicyInformer

    @property
    def calls(self) -> Calls:
        """The calls, for :func:`cilia.bus.rpc.calls.serve`."""
        return {
            **host_policy.POLICY_HOST_REPORT.handled_by(self.report),
            **host_policy.POLICY_HOST_OFFER.handled_by(self.offer),
            **host_policy.POLICY_CONFIRM.handled_by(self.confirm),
            **host_policy.POLICY_HOSTS.handled_by(self.list_hosts),
            **host_policy.POLICY_HOST_VERSION.handled_by(self.get_version),
        }

    async def report(self, report: HostReport) -> Empty:
        """Store a node's report. The etcd client batches concurrent writes."""
        self._check_report(report)
        await self.informer.etcd.put(self.informer.keys.hosts.reports + report.node, json.encode(report))
        return Empty()

    async def offer(self, offer: OfferHostVersion) -> HostVersionOffered:
        """Store a node's copy of a version, if etcd has lost that."""
        if offer.report.node != offer.node:
            text = f"the report is that of {offer.report.node!r}, not that of {offer.node!r}"
            raise Refused(Problem(ProblemCode.INVALID, text, "report.node", offer.report.node))
        self._check_report(offer.report)
        return await store_offer(self.informer, offer)

    def _check_report(self, report: HostReport) -> None:
        self._require_nodes((report.node,), "node")
        for field, number in (("confirmed", report.confirmed), ("wanted", report.wanted)):
            if number and not is_host_version(number):
                raise Refused(Problem(ProblemCode.INVALID, f"{number} is not a host version", field, str(number)))
        if len(report.reason) > MAX_REASON_CHARACTERS:
            text = f"the reason has {len(report.reason):,} characters; at most {MAX_REASON_CHARACTERS:,} are allowed"
            raise Refused(Problem(ProblemCode.INVALID, text, "reason", report.reason[:80]))

    async def confirm(self, request: ConfirmHosts) -> HostsConfirmed:
        """Confirm the current attempts of nodes, and give those that rolled back a new attempt."""
        check_text("author", request.author)
        hosts = self.informer.hosts
        await catch_up(self.informer)
        nodes = self._require_nodes(request.nodes, "nodes")
        if not await finishes_within(
            ASSIGN_SECONDS, hosts.changed.wait_until(lambda: all(map(hosts.is_assigned, nodes)))
        ):
            raise Unavailable("policy", UNASSIGNED)
        decided = {node: found for node in nodes if (found := self._decide(node))}
        for _ in range(ATTEMPTS):  # the user has not seen an assignment that changes in the meantime
            writes: Writes = {
                hosts.stored.keys.assignments + node: json.encode(new)
                for node, (old, new) in decided.items()
                if hosts.stored.assigned.get(node) == old != new
            }
            if not writes or await write_records(self.informer, writes):
                break
        else:
            raise Refused(Problem(ProblemCode.BUSY, "the nodes' host policies keep changing; try again"))
        done = {node: new.row for node, (_, new) in decided.items() if hosts.stored.assigned.get(node) == new}
        confirmed = tuple(node for node, row in done.items() if row.author_confirmed)
        retried = tuple(node for node, row in done.items() if not row.author_confirmed)
        log.info(
            "%s confirmed the host policy of %d nodes, and retried %d", request.signer, len(confirmed), len(retried)
        )
        return HostsConfirmed(Revision(hosts.revision), confirmed, retried)

    def _decide(self, node: NodeName) -> tuple[Assigned, Assigned] | None:
        """Return a node's assignment before and after a confirmation; None if it needs none."""
        old, state = self.informer.hosts.stored.assigned.get(node), self.informer.hosts.describe(node).state
        if not (old and old.row.wanted) or state in (HostState.CONFIRMED, HostState.UNKNOWN, HostState.SUSPENDED):
            return None
        if state is not HostState.ROLLED_BACK:
            return old, structs.replace(old, row=structs.replace(old.row, author_confirmed=True))
        row = structs.replace(old.row, attempt=next_attempt(old, time.time_ns() // 10**6), author_confirmed=False)
        return old, Assigned(row, old.epoch)

    async def list_hosts(self, request: ListHosts) -> HostsListed:
        """Return one page of nodes."""
        await self.informer.reach_hosts(request.at_least)
        nodes = [each for each in self._require_nodes(request.nodes, "nodes") if each > request.after]
        page = _first_page(map(self.informer.hosts.describe, nodes))
        return HostsListed(self.informer.hosts.is_enabled, page, page[-1].node if len(page) < len(nodes) else "")

    async def get_version(self, request: GetHostVersion) -> HostVersionContent:
        """Return one page of a version's parts."""
        stored = self.informer.hosts.stored
        version = stored.content(request.version)
        if version is None or not all(each.digest in stored.documents for each in version.parts):
            text = f"there is no host version {request.version}"
            raise Refused(Problem(ProblemCode.NOT_FOUND, text, "version", str(request.version)))
        left = version.parts[request.offset :]
        page = _first_page(VersionPart(stored.documents[each.digest], each.specs) for each in left)
        return HostVersionContent(page, version.audit, request.offset + len(page) if len(page) < len(left) else 0)

    def _require_nodes(self, nodes: Collection[NodeName], field: str) -> list[NodeName]:
        """Return the given nodes, or else all, sorted. Raise Refused if one is unknown."""
        names = self.informer.hosts.names
        for node in nodes:
            if node not in names:
                raise Refused(Problem(ProblemCode.NOT_FOUND, f"there is no node {node!r}", field, node))
        return sorted(set(nodes) or names)


def _first_page(items: Iterable[T]) -> tuple[T, ...]:
    page, size = list[T](), 0
    for item in items:
        size += len(json.encode(item))
        if page and size > PAGE_BYTES:
            break
        page.append(item)
    return tuple(page)


async def store_offer(informer: PolicyInformer, offer: OfferHostVersion) -> HostVersionOffered:
    """Store what etcd lacks of an offer. This also works during a recovery.

    The report is written with the version, because the leader deletes versions without a node.

    Raises:
        Refused: The content does not belong to the version's number, or other content has it.
    """
    keys, version, writes = informer.keys.hosts, Version(offer.parts, offer.audit), dict[str, object]()
    if offer.version not in (offer.report.confirmed, offer.report.wanted):
        raise _invalid("version", offer.version, "is not in the node's report")
    if not (version.policies and may_have_number(version.digest, offer.version)):
        raise _invalid("version", offer.version, "is not the number of the offered content")
    if row := offer.document:
        digest = digest_of(row)
        if row.kind not in (CCNP, CIDR_GROUP) or all(each.digest != digest for each in version.parts):
            raise _invalid("document", row.name, "is not a part of the version")
        if digest not in informer.hosts.stored.documents:
            writes[keys.documents + digest] = await asyncio.to_thread(_rebuild, row)
    stored, version_key = informer.hosts.stored, f"{keys.versions}{offer.version}"
    if stored.versions.get(offer.version, version) != version:
        text = f"version {offer.version} is already stored with other content"
        raise Refused(Problem(ProblemCode.CONFLICT, text, "version", str(offer.version)))
    if writes or offer.node not in stored.users.get(offer.version, ()) or offer.version not in stored.versions:
        writes[keys.reports + offer.node] = offer.report
        if offer.version not in stored.versions:
            writes[version_key] = version
        puts = (put(key, json.encode(value)) for key, value in writes.items())
        conditions, head = () if version_key in stored.values else (absent(version_key),), put(keys.head, b"")
        outcome = await informer.etcd.txn(Txn(conditions, (*puts, head), (head,)))
        await informer.reach_hosts(outcome.revision)
        if not outcome.succeeded:  # the cache now has the version that was stored first
            return await store_offer(informer, offer)
    documents = informer.hosts.stored.documents
    return HostVersionOffered(next((each for each in version.parts if each.digest not in documents), None))


def _rebuild(row: PolicyObject) -> PolicyObject:
    """Return a document without the agent's word for anything that its digest does not cover."""
    fields = row.kind, "", row.name, row.document
    return PolicyObject(*fields, prefixes=prefixes_of(load_policy(PolicyObject(*fields)).policy))


def _invalid(field: str, value: object, reason: str) -> Refused:
    return Refused(Problem(ProblemCode.INVALID, f"{field} {value} {reason}", field, str(value)))


async def write_records(informer: PolicyInformer, writes: Writes) -> bool:
    """Write what was just planned from the cache, and wait until the cache has the outcome.

    The write conflicts if another replica has written versions or assignments since they were read.

    Returns:
        False after a conflict. Some of the first keys may have been written.

    Raises:
        Unavailable: etcd does not respond, or is being refilled.
    """
    key, head = informer.keys.hosts.head, informer.hosts.stored.head_revision
    await informer.mirror.confirm_complete()
    for operations in _split(writes, informer.etcd.limits.group):
        condition = unchanged(key, head) if head else absent(key)
        outcome = await informer.etcd.txn(Txn((condition,), (*operations, put(key, b""))))
        if not outcome.succeeded:
            await catch_up(informer)
            return False
        head = outcome.revision
    await informer.reach_hosts(head)
    return True


async def catch_up(informer: PolicyInformer) -> None:
    """Wait until the cache has everything that etcd has now."""
    await informer.reach_hosts(await informer.etcd.put(informer.keys.progress(informer.subject), b""))


def _split(writes: Writes, limits: Limits) -> Iterator[list[Op]]:
    batch, size = list[Op](), 0
    for key, value in writes.items():
        added = len(key) + len(value or b"")
        if batch and (len(batch) + 1 >= limits.operations or size + added > limits.size_bytes // 2):
            yield batch
            batch, size = [], 0
        batch.append(delete(key) if value is None else put(key, value))
        size += added
    if batch:
        yield batch
