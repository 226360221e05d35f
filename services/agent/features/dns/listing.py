"""Lists the pods' DNS caches for ``cilia fqdn list``, one page per request.

The caches are BPF maps that are divided into buckets (sets), and a record never changes its bucket.
Each page ends between two buckets, so the listing neither repeats nor misses a record that stays in
the cache.
"""

import time
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from cilia.abi.enums import HostConstant
from cilia.bus.rpc.calls import Calls
from cilia.contracts.fqdn import AGENT_FQDN_LIST, FqdnEviction, FqdnPage, FqdnRecord, ListFqdns
from cilia.contracts.messages import Problem, ProblemCode
from cilia.kernel.datapath.dns_cache import DnsCaches, LearntAddress
from cilia.kernel.datapath.objects import LoadedObject
from cilia.model.dns.patterns import EVERY_NAME, matches, normalize_pattern
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.runtime.errors import Refused
from services.agent.base.address import ip_text, ip_to_int, pack_ip, parse_packed, unpack_ip
from services.agent.base.subsystem import Subsystem
from services.agent.core.endpoint.store import Endpoints, Pod

PAGE_RECORDS: Final = 1000
"""A page of the longest names still fits into one bus message."""
PAGE_SETS: Final = 2048


class _Host(NamedTuple):
    """The node as the owner of a cache, with the attributes of a pod."""

    full_name: str
    address_ints: tuple[int, ...]
    id: int = 0
    ifindex: int = HostConstant.DNS_IFINDEX


class FqdnSubsystem(Subsystem):
    """Serves ``fqdn-list``. It does no work between requests."""

    def __init__(self, node: str, objects: LoadedObject, endpoints: Endpoints, *, host: str = "") -> None:
        self._host = _Host(node, (ip_to_int(host),) if host else ())
        self._node = node
        self._caches = self.own(DnsCaches(objects))
        self._endpoints = endpoints

    def calls(self) -> Calls:
        """Return the call that lists records."""
        return AGENT_FQDN_LIST.handled_by(self.read_page)

    async def read_page(self, request: ListFqdns) -> FqdnPage:
        """Return one page of the records that pass the request's filters."""
        pattern, time_slice = normalize_pattern(request.pattern or EVERY_NAME), TimeSlice()
        now_ns = time.monotonic_ns()
        boot_ns = time.time_ns() - now_ns
        found: list[FqdnRecord] = []
        for sets_read, (pod, position, records) in enumerate(self._cache_sets(request)):
            if len(found) >= PAGE_RECORDS or sets_read >= PAGE_SETS:
                return FqdnPage(tuple(found), (pod.id, position))
            found += (
                self._describe_record(pod, each, boot_ns, is_expired=each.expires_ns <= now_ns)
                for each in records
                if (request.expired or each.expires_ns > now_ns)
                and each.name.startswith(request.prefix)
                and matches(pattern, each.name)
            )
            await time_slice.maybe_yield()
        evictions = (
            FqdnEviction(pod.full_name, each.setting, boot_ns + each.time_ns)
            for pod in self._matching_pods(request)
            for each in self._caches.evictions(pod.ifindex)
        )
        return FqdnPage(tuple(found), evictions=tuple(evictions))

    def _matching_pods(self, request: ListFqdns) -> Iterator[Pod | _Host]:
        if request.of_host:
            yield self._host
            return
        for pod in self._endpoints:
            if request.endpoint in (0, pod.id) and request.namespace in ("", pod.namespace):
                yield pod

    def _cache_sets(self, request: ListFqdns) -> Iterator[tuple[Pod | _Host, int, Iterable[LearntAddress]]]:
        try:
            address = parse_packed(request.address) if request.address else b""
        except (OSError, ValueError):
            reason = f"address {request.address!r} is not an IP address"
            raise Refused(Problem(ProblemCode.INVALID, reason, "address", request.address)) from None
        first_pod, first_set = request.start
        for pod in self._matching_pods(request):
            if pod.id < first_pod:
                continue
            if address:
                yield pod, 0, self._caches.names_of(pod.ifindex, address)
            else:
                for position, records in self._caches.sets(pod.ifindex, first_set if pod.id == first_pod else 0):
                    yield pod, position, records

    def _describe_record(
        self, pod: Pod | _Host, record: LearntAddress, boot_ns: int, *, is_expired: bool
    ) -> FqdnRecord:
        return FqdnRecord(
            node=self._node,
            pod=pod.full_name,
            name=record.name or ".",
            address=ip_text(unpack_ip(record.address)),
            ttl_seconds=record.ttl_seconds,
            learnt_ns=boot_ns + record.learnt_ns,
            expires_ns=boot_ns + record.expires_ns,
            is_expired=is_expired,
            counts_for_policy=not is_expired and (record.is_trusted or self._is_adopted(pod, record)),
            is_in_use=record.is_in_use,
        )

    def _is_adopted(self, pod: Pod | _Host, record: LearntAddress) -> bool:
        return any(self._caches.is_adopted(pack_ip(address), record) for address in pod.address_ints[:1])
