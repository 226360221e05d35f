"""Follows the servers, routers and networks that the node needs.

Each fact keeps its saved value until its source has spoken, so that a restart during an outage
removes no guard.
"""

import asyncio
import logging
import socket
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from cilia.bus import Bus
from cilia.contracts.mesh import Cluster
from cilia.contracts.node_addresses import API_SERVICE
from cilia.kernel.bird.config import DEFAULT_LISTEN_PORT, Session
from cilia.runtime.concurrency.notify import Signal, Wakeup
from cilia.runtime.configuration.servers_file import ServersFile
from services.agent.base.address import ip_to_int
from services.agent.base.config import Config
from services.agent.base.datapath.loader.devices import NodeDevices
from services.agent.base.validation import split_server
from services.agent.core.balancer.directory import ServiceView
from services.agent.features.host_firewall.guards import API_SERVER, BUS, ETCD, ISSUER, Router, Server, Surroundings

log = logging.getLogger(__name__)

RESOLVER_FILES: Final = (Path("/etc/resolv.conf"), Path("/run/systemd/resolve/resolv.conf"))
REFRESH_SECONDS, SEARCH_SECONDS, LOOKUP_SECONDS = 30.0, 2.0, 5.0
MAX_ADDRESSES: Final = 16
"""Earlier addresses of a name stay guarded up to this number, because connections outlast them."""


class SurroundingsWatch:
    """The node's current surroundings. The supervisor runs ``run`` and ``watch_file``."""

    def __init__(self, config: Config, bus: Bus, saved: Surroundings) -> None:
        self.current = saved
        self.changed = Signal[[]]()
        self._has_servers = False
        self._config, self._bus = config, bus
        self._file = ServersFile(config.nats.servers_file) if config.nats.servers_file else None
        self._own: frozenset[int] = frozenset()
        self._due = Wakeup()

    def why_incomplete(self) -> str:
        """Return which guards are not known yet, or an empty string."""
        if self._config.kubernetes.enabled and not (self.current.api_servers or self._config.host_servers):
            return f"the Service {API_SERVICE} lists no API server, and the setting host_servers is empty"
        return "" if self._has_servers else "the agent is looking up its servers"

    def _update(self, **facts: object) -> None:
        before, self.current = self.current, replace(self.current, **facts)
        if self.current != before:
            self.changed.emit()

    def set_devices(self, devices: NodeDevices) -> None:
        """Note the subnets of the node's addresses, and WireGuard's port."""
        own = [ip_address(each) for each in (self._config.ipv4, self._config.ipv6) if each]
        subnets = {str(net) for each in devices.segments.values() for net in each.subnets if any(a in net for a in own)}
        self._update(subnets=tuple(sorted(subnets)), wireguard_port=devices.encryption.port)

    def set_own_addresses(self, addresses: frozenset[int]) -> None:
        """Note the addresses by which the node recognises itself as an API server."""
        self._own = addresses
        ports = {each.port for each in self.current.api_servers if ip_to_int(each.host) in addresses}
        self._update(own_api_ports=tuple(sorted(ports)) or self.current.own_api_ports)

    def set_service(self, name: str, _before: ServiceView | None, view: ServiceView | None) -> None:
        """Note the API servers. If none is listed, they are expected back at their addresses."""
        if name == API_SERVICE and view and view.backends:
            servers = {Server(API_SERVER, key.address, port) for key in view.backends for port in key.ports if port}
            service = view.service
            frontends = (Server(API_SERVER, each, port.port) for each in service.cluster_ips for port in service.ports)
            self._update(api_servers=tuple(sorted(servers)), api_frontends=tuple(frontends))
            self.set_own_addresses(self._own)

    def set_clusters(self, clusters: Mapping[str, Cluster]) -> None:
        """Note the node networks of the remote clusters."""
        networks = {network for each in clusters.values() if not each.is_local for network in each.node_networks}
        self._update(remote_networks=tuple(sorted(networks)))

    def set_sessions(self, sessions: Iterable[Session]) -> None:
        """Note the BGP peers."""
        routers = {
            Router(each.address, each.options.port, each.local_port or DEFAULT_LISTEN_PORT, bool(each.options.bfd))
            for each in (session.peering for session in sessions)
        }
        self._update(routers=tuple(sorted(routers)))

    async def run(self) -> None:
        """List the servers and look up their names periodically, until cancelled."""
        self._bus.on_reconnect(self._due.set)
        while True:
            await self.refresh()
            await self._due.wait(REFRESH_SECONDS if self._bus.connected else SEARCH_SECONDS)

    async def watch_file(self) -> None:
        """Note changes of the servers file, until cancelled."""
        if self._file is None:
            await asyncio.Event().wait()
            return
        async with asyncio.TaskGroup() as group:
            group.create_task(self._file.follow())
            while True:
                await self._file.changed.wait()
                self._due.set()

    async def refresh(self) -> None:
        """List the servers, and then look up their names, which may need a guard for DNS."""
        servers = set(self._list_servers())
        if not self._bus.connected:  # the servers that NATS has announced may be the only ones left
            servers.update(each for each in self.current.servers if each.name == BUS)
        known = {each.host: self.current.addresses.get(each.host, ()) for each in servers if not _is_address(each.host)}
        resolvers, domains = (read_resolvers(), read_search_domains()) if known else ((), ())
        self._update(servers=tuple(sorted(servers)), addresses=known, resolvers=resolvers, search_domains=domains)
        found = await asyncio.gather(*(_look_up(name, earlier) for name, earlier in known.items()))
        self._update(addresses=dict(zip(known, found, strict=True)))
        self._has_servers = True

    def _list_servers(self) -> Iterator[Server]:
        listed = self._file.servers if self._file else None
        urls = (*(listed.nats if listed else self._config.nats.urls), *self._bus.announced_servers)
        named = [(BUS, url if "://" in url else f"nats://{url}") for url in urls]
        if listed:
            named += [(ETCD, each) for each in listed.etcd] + [(ISSUER, each) for each in listed.issuers]
        for name, url in named:
            with suppress(ValueError):  # the client of that server reports an invalid URL
                yield Server(name, *split_server(url))
        for host, port in map(split_server, self._config.host_servers):
            yield Server(f"the server {host}", host, port)


async def _look_up(name: str, earlier: tuple[str, ...]) -> tuple[str, ...]:
    """Return the current addresses of a name, followed by earlier ones."""
    try:
        async with asyncio.timeout(LOOKUP_SECONDS):
            answers = await asyncio.get_running_loop().getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        log.debug("failed to look up %s, keeping its guarded addresses: %s", name, error)
        return earlier
    found = sorted({str(answer[4][0]) for answer in answers})
    if set(found) <= set(earlier):
        return earlier
    return tuple(dict.fromkeys([*found, *earlier]))[: max(MAX_ADDRESSES, len(found))]


def read_resolvers(files: Iterable[Path] = RESOLVER_FILES) -> tuple[str, ...]:
    """Return the host's DNS servers, including those behind systemd-resolved."""
    return tuple(sorted(filter(_is_address, {values[0] for values in _read_option(files, "nameserver")})))


def read_search_domains(files: Iterable[Path] = RESOLVER_FILES) -> tuple[str, ...]:
    """Return the domains that a lookup may append. The default is that of the host's own name."""
    found = {socket.gethostname().partition(".")[2]}.union(*_read_option(files, "search", "domain"))
    return tuple(sorted(found - {"", "."}))


def _read_option(files: Iterable[Path], *names: str) -> Iterator[list[str]]:
    for file in files:
        with suppress(OSError):
            lines = map(str.split, file.read_text(errors="replace").splitlines())
            yield from (words[1:] for words in lines if len(words) > 1 and words[0] in names)


def _is_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
