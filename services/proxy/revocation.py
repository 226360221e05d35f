"""Resets the open streams that changed rules forbid, because Envoy checks a request only once.

An Envoy's record lists the grants under which it may have open streams. If a listener loses one,
its streams are checked against its current rules. The record is on disk, so the next supervisor
finishes an interrupted check.
"""

import logging
import socket
from collections.abc import Collection, Set
from contextlib import suppress
from ipaddress import ip_address

from cilia.kernel.datapath.system_calls import reset_connection
from services.proxy.configuration import Configuration
from services.proxy.process import EnvoyProcess
from services.proxy.resources.stream_reports import AddressPort
from services.proxy.streams import OpenStreams

log = logging.getLogger(__name__)


async def revoke_streams(process: EnvoyProcess, configuration: Configuration, streams: OpenStreams) -> None:
    """Check the listeners that have lost grants, once Envoy has their rules. Raises OSError."""
    withdrawn = configuration.withdrawn
    checked = {number: configuration.permissions(number) for number in withdrawn}
    # Envoy does not tell which CA verified a connection, so all of them end.
    closing = {number for number, each in checked.items() if each.has_lost_ca(withdrawn[number])}
    try:
        are_only_http = all(each.is_only_http for each in checked.values())
        # Envoy counts its open requests, which is cheaper than a scan of a busy Envoy's sockets.
        may_be_used = are_only_http or any(listener_of(each) in checked for each in process.tcp_sockets())
        found = await streams.read(checked.keys(), are_only_http=are_only_http) if may_be_used else set()
    except ConnectionRefusedError:
        found, closing = set(), set(checked)
    forbidden = [each.sockets for each in found if not configuration.allows(each)]
    # Clients come first, so that none takes the end of its server's connection for a complete body.
    if count := _reset(process, {each[0] for each in forbidden}, closing):
        log.info("reset %d connections, because their HTTP or TLS rules have changed", count)
    _reset(process, {ends for each in forbidden for ends in each[1:]}, ())
    configuration.confirm(checked)


def _reset(process: EnvoyProcess, wanted: Set[tuple[AddressPort, AddressPort]], listeners: Collection[int]) -> int:
    """Reset some connections, and all connections of some listeners. Return their number."""
    count = 0
    for each in process.tcp_sockets() if wanted or listeners else ():
        if listener_of(each) in listeners or ends_of(each) in wanted:
            reset_connection(each.fileno())
            count += 1
    return count


def listener_of(opened: socket.socket) -> int | None:
    """Return the mark that a connection inherited from its listener (services.proxy.steering)."""
    if opened.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
        return None
    return opened.getsockopt(socket.SOL_SOCKET, socket.SO_MARK) & 0xFFFF_FFFF


def ends_of(opened: socket.socket) -> tuple[AddressPort, ...]:
    """Return the local and the remote end of a connection."""
    with suppress(OSError):  # it is not connected
        return tuple((ip_address(each[0]), each[1]) for each in (opened.getsockname(), opened.getpeername()))
    return ()
