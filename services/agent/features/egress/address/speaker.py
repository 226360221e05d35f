"""The L2 speaker for floating egress addresses. It copies its claims to the kernel.

The kernel then answers ARP and NDP (bpf/lib/egress_nat/claims.h), also while no agent runs.
"""

import logging
from collections.abc import Callable, Iterable, Mapping

from cilia.abi.structs import EgressClaim, HostAddressKey
from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.datapath.maps import Map
from services.agent.base.datapath.netlink.queries import Carrier
from services.agent.features.egress.address.election import (
    DRAINING,
    ClaimQueries,
    GatewayElection,
    Ranks,
    gateway_candidate,
)
from services.agent.features.l2.adverts import Advert
from services.agent.features.l2.election import Step
from services.agent.features.l2.neighbours import ETHERNET
from services.agent.features.l2.rank import ConnectionState
from services.agent.features.l2.sockets import ETH_P_ADVERT, LinkSockets
from services.agent.features.l2.speaker import Notify, Speaker

log = logging.getLogger(__name__)


class KernelClaims:
    """The map cilia_egress_claims.

    Args:
        find_map: Returns the map, or None while the gateway's programs are not loaded.
    """

    def __init__(self, find_map: Callable[[], Map[HostAddressKey, EgressClaim] | None]) -> None:
        self._find_map = find_map

    def read(self) -> dict[bytes, int]:
        """Return the uplink of each claimed address."""
        claims = self._find_map()
        return {key.address: claim.ifindex for key, claim in claims.items()} if claims else {}

    def add(self, addresses: Iterable[bytes], uplink: int, mac: bytes) -> None:
        """Make the kernel answer for addresses."""
        if claims := self._find_map():
            try:
                claims.update_many((HostAddressKey(address), EgressClaim(uplink, mac)) for address in addresses)
            except DatapathError as error:
                log.warning("failed to store egress addresses, so only the agent answers for them: %s", error)

    def retain(self, is_kept: Callable[[bytes, int], bool]) -> None:
        """Remove each claim whose address and uplink are not kept."""
        if claims := self._find_map():
            claims.delete_many(
                HostAddressKey(address) for address, uplink in self.read().items() if not is_kept(address, uplink)
            )


class GatewaySpeaker(Speaker):
    """Announces floating egress addresses on one uplink.

    Args:
        node: This gateway's ID in ``wanted``.
        wanted: The addresses that the gateway can serve. Call :meth:`mark_changed` after changes.
    """

    def __init__(
        self,
        uplink: int,
        sockets: LinkSockets,
        notify: Notify,
        *,
        node: bytes,
        wanted: Mapping[bytes, Ranks],
        claims: KernelClaims,
    ) -> None:
        super().__init__(sockets, gateway_candidate(node, uplink), self._start_election, self._standing, notify)
        self._uplink, self._node, self._wanted, self._claims = uplink, node, wanted, claims
        self._queries = ClaimQueries()

    def set_carrier(self, carrier: Carrier) -> None:
        """Apply the link's state. The kernel's claims end with the link."""
        super().set_carrier(carrier)
        if not carrier.is_up:
            self._prune_claims()

    def _start_election(self, now: float) -> GatewayElection:
        inherited = [address for address, uplink in self._claims.read().items() if uplink == self._uplink]
        return GatewayElection(self._own, self._wanted, now, inherited)

    def _standing(self) -> ConnectionState:
        ranks = next(iter(self._wanted.values()), None)  # a drain applies to all groups
        return DRAINING if ranks and ranks[self._node].is_draining else ConnectionState.CONNECTED

    def _receive_advert(self, advert: Advert, sender_mac: bytes, now: float, /) -> None:
        super()._receive_advert(advert, sender_mac, now)
        if advert.sender.id != self._own.id and not self._wanted.keys().isdisjoint(advert.addresses()):
            self._queries.record(advert, sender_mac, now)

    def _run_round(self, now: float) -> Step:
        step, mac = super()._run_round(now), self._carrier.mac
        if step.lost:
            self._prune_claims()
        if step.announced:  # these include contested addresses, which the kernel has given up
            self._claims.add(step.announced, self._uplink, mac)
        for holder, query in self._queries.take_due(now):
            self._sockets.send(ETHERNET.pack(holder, mac, ETH_P_ADVERT) + query)
        return step

    def _prune_claims(self) -> None:
        self._claims.retain(lambda address, uplink: uplink != self._uplink or address in self.held)
