"""Builds a BGP session from a configured peer, the host's addresses and the password. No I/O."""

from ipaddress import ip_address

from msgspec.structs import replace

from cilia.contracts.announcements import Peering
from cilia.contracts.bgp import Passwords
from cilia.kernel.bird.config import Session, is_quotable
from cilia.runtime.errors import Failure
from cilia.runtime.net.spans import family_of
from services.agent.features.bgp.host import Host


class NoSession(Failure):
    """A peering cannot be configured on this node."""


def resolve_session(peering: Peering, host: Host, passwords: Passwords, own: tuple[str, ...]) -> Session:
    """Return the session for a peering.

    Args:
        own: The node's registered addresses.

    Raises:
        NoSession: The message says what is missing.
    """
    if not peering.local_asn:
        raise NoSession("the BGP instance has no localASN; set it on the instance or in a CiliumBGPNodeConfigOverride")
    address, link = _locate_peer(peering, host)
    family, options = family_of(address), peering.options
    is_direct = bool(link) and (options.multihop == 1 or not peering.address)
    local = _local_address(peering, host, family)
    if options.bfd and not is_direct and not (local := local or host.sources.get(address, "")):
        raise NoSession(f"there is no route to {address}")  # multihop BFD needs a fixed source
    on_link = [str(each.ip) for each in host.interfaces.get(options.source_interface or link, ())]
    candidates = (*(each for each in own if each in on_link), *sorted(on_link), *own)
    next_hop = next((each for each in candidates if family_of(each) != family), "")
    families = tuple(each for each in options.families if next_hop or each == family)
    if not families:
        raise NoSession(f"this node has no IPv{options.families[0]} address to use as the next hop")
    return Session(
        replace(peering, address=address, local_address=local, options=replace(options, families=families)),
        _password(options.secret, passwords) if options.secret else "",
        link if is_direct else "",
        own if ip_address(address).is_loopback else tuple(filter(None, [next_hop])),
    )


def _locate_peer(peering: Peering, host: Host) -> tuple[str, str]:
    """Return the peer's address, and the interface on whose link it is, if any."""
    if peering.address:
        peer, address = ip_address(peering.address), peering.address
        source = peering.local_address or host.sources.get(address)
        links = (
            (str(each.ip) != source, -each.network.prefixlen, name)
            for name, found in host.interfaces.items()
            for each in found
            if peer in each.network and peer != each.ip
        )
        link = min(links, default=(False, 0, ""))[2]
    elif peering.gateway_family in host.gateways:
        address, link = host.gateways[peering.gateway_family]
    else:
        raise NoSession(
            f"autoDiscovery of the BGP peer found no IPv{peering.gateway_family} default route with a single gateway"
        )
    if link and not is_quotable(link):
        raise NoSession(f"BIRD cannot use the interface name {link!r}")
    return address, link


def _local_address(peering: Peering, host: Host, family: int) -> str:
    if peering.local_address and family_of(peering.local_address) != family:
        raise NoSession(f"localAddress {peering.local_address} and the peer's address have different IP families")
    if peering.local_address or not (name := peering.options.source_interface):
        return peering.local_address
    found = [str(each.ip) for each in host.interfaces.get(name, ()) if each.version == family]
    if len(found) != 1:
        raise NoSession(f"sourceInterface {name} must have one global IPv{family} address, not {len(found)}")
    return found[0]


def _password(secret: str, passwords: Passwords) -> str:
    if secret not in passwords.found:
        raise NoSession(f"authSecretRef {secret}: {passwords.missing.get(secret, 'it has not been read yet')}")
    if not is_quotable(passwords.found[secret]):
        rule = "1 to 80 printable ASCII characters, with no double quote or line break"
        raise NoSession(f"authSecretRef {secret}: the password must have {rule}")
    return passwords.found[secret]
