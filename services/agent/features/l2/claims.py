"""Keeps an announced address on its node while the node's agent is away.

The holder's kernel answers ARP and NDP (bpf/lib/emit/claims.h). It also confirms the holder's
claims when the other nodes ask.
"""

import logging
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

from cilia.abi.structs import HostAddressKey, L2Claim
from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.datapath.maps import Map
from services.agent.features.l2.adverts import MAGIC, MAX_PAGES, Advert, PageKey
from services.agent.features.l2.election import HEARTBEAT_SECONDS

log = logging.getLogger(__name__)

QUERY_MAGIC: Final = b"CIL?"
OVERDUE_SECONDS: Final = 1.2 * HEARTBEAT_SECONDS
MAX_QUERIES: Final = 4


class KernelClaims:
    """The addresses for which the kernel answers.

    Args:
        find_map: Returns the map, or None while its programs are not loaded.
    """

    def __init__(self, find_map: Callable[[], Map[HostAddressKey, L2Claim] | None]) -> None:
        self._find_map = find_map

    def read(self) -> dict[bytes, int]:
        """Return the uplink of each claimed address."""
        claims = self._find_map()
        return {key.address: claim.ifindex for key, claim in claims.items()} if claims else {}

    def add(self, addresses: Iterable[bytes], uplink: int, mac: bytes) -> None:
        """Make the kernel answer for addresses."""
        if claims := self._find_map():
            try:
                claims.update_many((HostAddressKey(address), L2Claim(uplink, mac)) for address in addresses)
            except DatapathError as error:
                log.warning("failed to store announced addresses, so only the agent answers for them: %s", error)

    def retain(self, is_kept: Callable[[bytes, int], bool]) -> None:
        """Remove each claim whose address and uplink are not kept."""
        if claims := self._find_map():
            claims.delete_many(
                HostAddressKey(address) for address, uplink in self.read().items() if not is_kept(address, uplink)
            )


class _Query(NamedTuple):
    mac: bytes
    advert: Advert
    heard_at: float
    """When the holder's agent last sent the advertisement."""
    due_at: float
    remaining: int = MAX_QUERIES


class ClaimQueries:
    """Asks the kernel of a holder whose agent is silent whether it still holds its addresses.

    A query is the holder's last advertisement with another magic number. The kernel returns it with
    the usual one, which renews the claim.

    Args:
        absence_seconds: How long the agent may be silent before its claims expire all the same.
    """

    def __init__(self, absence_seconds: float) -> None:
        self._absence_seconds = absence_seconds
        self._queries: dict[PageKey, _Query] = {}

    def record(self, advert: Advert, mac: bytes, now: float, *, is_response: bool) -> None:
        """Remember an advertisement, or a response to a query, and its sender's MAC address."""
        key = (advert.sender.id, advert.page)
        previous = self._queries.pop(key, None)
        if advert.packed and len(self._queries) < MAX_PAGES and (previous or not is_response):
            heard_at = previous.heard_at if previous and is_response else now
            self._queries[key] = _Query(mac, advert, heard_at, now + OVERDUE_SECONDS)

    def take_due(self, now: float) -> Iterator[tuple[bytes, bytes]]:
        """Yield the destination and the payload of a query for each overdue advertisement."""
        due = [each for each in self._queries.items() if each[1].due_at <= now]
        recent = (key for key, query in self._queries.items() if now - query.heard_at < OVERDUE_SECONDS)
        speaking = {sender for sender, _ in recent} if due else ()
        for key, query in due:
            self._queries[key] = query._replace(due_at=now + HEARTBEAT_SECONDS / 2, remaining=query.remaining - 1)
            if query.remaining == 1:
                del self._queries[key]
            # An agent that is back renews its own claims, and these may not be among them.
            if key[0] not in speaking and now - query.heard_at < self._absence_seconds:
                yield query.mac, QUERY_MAGIC + query.advert.pack().removeprefix(MAGIC)
