"""Reads the source pod's DNS cache, so that ``cilia policy explain`` can evaluate ``toFQDNs``.

The cache gives the names of a destination address, and the addresses of a destination name.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from cilia.client.formatting import format_time
from cilia.client.session import Session
from cilia.contracts.explanations import Explained, ExplainFlow, PeerSelector
from cilia.contracts.fqdn import AGENT_FQDN_LIST, FqdnPage, FqdnRecord, ListFqdns
from cilia.contracts.ids import NodeName
from cilia.contracts.names import workload_of
from cilia.contracts.tables import Endpoint
from cilia.model.policy.explain.names import without_search_suffix
from cilia.runtime.errors import Refused, Unavailable

MAX_PODS: Final = 8
MAX_CONCURRENT_NODES: Final = 16
MAX_RECORDS: Final = 10_000
MAX_ADDRESSES: Final = 16
Explain = Callable[[ExplainFlow], Awaitable[Explained]]


async def explain_with_cache(session: Session, request: ExplainFlow, explain: Explain) -> tuple[ExplainFlow, Explained]:
    """Explain a flow using its source's DNS lookups. Return the completed request and the
    result.
    """
    explained = await explain(request)
    if explained.destination in explained.names:
        records = await _read_records(session, explained, ListFqdns(prefix=explained.destination, expired=True))
        own = [each for each in records if each.name == explained.destination]
        if own and explained.egress.rules and not any(each.counts_for_policy for each in own):
            for reason in _describe_invalid([max(own, key=lambda each: each.expires_ns)]):
                session.reporter.warn(f"the result assumes a new lookup: {reason}")
        requests = _address_requests(
            session, request, explained.destination, [each for each in records if not each.is_expired]
        )
        results = [(each, await explain(each)) for each in requests]
        return min(results, key=lambda each: each[1].leniency, default=(request, explained))
    if not explained.egress.needs_names:
        return request, explained
    records = await _read_records(session, explained, ListFqdns(address=explained.destination, expired=True))
    if not records:
        return request, explained
    valid = [each for each in records if each.counts_for_policy]
    result = await explain(_with_names(request, records))
    if not result.egress.allowed or valid == records:
        return _with_names(request, records), result
    # The rules allow one of the names, but its record may not count.
    request = _with_names(request, valid)
    result = await explain(request)
    if result.egress.rules:
        return request, result
    notes = tuple(dict.fromkeys(_describe_invalid(records)))
    return request, replace(result, egress=replace(result.egress, notes=notes))


def _with_names(request: ExplainFlow, records: Sequence[FqdnRecord]) -> ExplainFlow:
    return replace(request, names=tuple(sorted({each.name for each in records})))


def _address_requests(
    session: Session, request: ExplainFlow, name: str, records: Sequence[FqdnRecord]
) -> list[ExplainFlow]:
    """Return a request for each of the latest addresses of a name, or of its autopath answers."""
    found = [each for each in records if each.name == name]
    found = found or [each for each in records if without_search_suffix(each.name) == name]
    latest = {each.address: each.name for each in sorted(found, key=lambda each: -each.learnt_ns)}
    if len(latest) > MAX_ADDRESSES:
        session.reporter.warn(f"only {MAX_ADDRESSES} of the addresses of {name} are evaluated")
    return [
        replace(request, destination=PeerSelector(address), names=(learnt, *request.names))
        for address, learnt in sorted([*latest.items()][:MAX_ADDRESSES])
    ]


def _describe_invalid(records: Sequence[FqdnRecord]) -> Iterator[str]:
    for each in records:
        if each.is_expired:
            yield (
                f"the DNS answer for {each.name} expired at {format_time(each.expires_ns)} "
                f"(TTL {each.ttl_seconds} s plus "
                f"dns.grace_seconds) while no connection used it; {each.pod} must look the name up again"
            )
        elif not each.counts_for_policy:
            yield (
                f"{each.pod} looked up {each.name} without a DNS rule for the DNS server, "
                "so toFQDNs rules ignore the answer"
            )


async def find_pods(session: Session, subject: str) -> list[Endpoint]:
    """Return the pod called ``namespace/name``, or else the pods of that workload."""
    namespace, _, name = subject.partition("/")
    near = await session.endpoints(namespace=namespace, prefix=name)
    return [row for row in near if row.name == name] or [
        row for row in near if workload_of(row.name, row.owner) == name
    ]


async def _read_records(session: Session, explained: Explained, request: ListFqdns) -> list[FqdnRecord]:
    """Return the records of a flow's source: a node, a pod, or some pods of a workload."""
    if node := NodeName(explained.egress.node):
        return (await read_records(session, [(node, replace(request, of_host=True))], limit=MAX_RECORDS))[0]
    source = explained.source
    pods = await session.try_lookup(f"the DNS cache of {source}", find_pods(session, source)) or []
    if len(pods) > MAX_PODS:
        session.reporter.warn(
            f"{source} has {len(pods)} pods; the DNS lookups of only {MAX_PODS} of them are considered"
        )
    requests = [(pod.node, replace(request, endpoint=pod.id)) for pod in pods[:MAX_PODS]]
    return (await read_records(session, requests, limit=MAX_RECORDS))[0]


async def read_records(
    session: Session, requests: Iterable[tuple[NodeName, ListFqdns]], *, limit: int
) -> tuple[list[FqdnRecord], list[str]]:
    """Read until there are more than ``limit`` records. Return them and the nodes that failed."""
    records, failed, waiting = list[FqdnRecord](), list[str](), iter(requests)

    async def read() -> None:
        for node, request in waiting:
            page = FqdnPage(next=request.start)
            try:
                while page.next and len(records) <= limit:
                    page = await session.call_node(node, AGENT_FQDN_LIST, replace(request, start=page.next))
                    records.extend(page.records)
                for each in page.evictions:
                    session.reporter.warn(
                        f"the DNS cache of {each.pod} reached {each.setting}, and last evicted a valid record "
                        f"at {format_time(each.time_ns)}; toFQDNs allows an evicted name only after another lookup"
                    )
            except (Refused, Unavailable) as error:
                failed.append(node)
                session.reporter.warn(f"failed to list the DNS names that pods on {node} have looked up: {error}")

    await asyncio.gather(*(read() for _ in range(MAX_CONCURRENT_NODES)))
    return records, failed
