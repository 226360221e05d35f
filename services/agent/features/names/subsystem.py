"""DNS names subsystem: subscribes to the cluster's Services and pod names, and configures the
node's DNS resolver to answer for them.
"""

import asyncio
import shutil
from collections.abc import Iterable
from contextlib import suppress
from socket import IPPROTO_TCP, IPPROTO_UDP
from typing import Final

import msgspec

from cilia.contracts.networks import Isolation
from cilia.contracts.pod_names import POD_NAMES, PodNames
from cilia.contracts.services import RESOLVER_ID, Backend, BackendKey, Service, ServicePort, ServiceType
from cilia.contracts.tables import ONE_SHARD, EndpointKey
from cilia.kernel.socket_store import store_sockets
from cilia.model.dns.files import NAMES_FILE, dns_directory
from cilia.model.dns.resolv_conf import DNS_PORT
from cilia.model.dns.views import View, client_name
from cilia.model.dns.zone import REFRESH_SECONDS, ZONE_DIRECTORY, ResolverSettings
from cilia.runtime.errors import Unavailable
from cilia.runtime.process.lifecycle import Loop
from cilia.table.shard import Change
from cilia.table.subscriber import ALL, TableSubscriber
from services.agent.base.config import Config
from services.agent.base.dns_status import why_not_serving
from services.agent.base.subsystem import Group, Subsystem
from services.agent.core.assembly import Core
from services.agent.core.balancer.change_check import ChangeCheck
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.subsystem import BalancerSubsystem
from services.agent.core.endpoint.store import Pod
from services.agent.core.endpoint.subsystem import EndpointSubsystem
from services.agent.core.node.pool import Addresses
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.features.names.docker import DockerSubsystem
from services.agent.features.names.records import pod_records, service_records
from services.agent.features.names.writer import ZoneWriter

RETRY_SECONDS: Final = 5.0
_CLIENT: Final = "client:"
"""Prefix of the entries that have the networks of local containers."""
_POD: Final = "pod:"
"""Prefix of the pods' entries. A Service's entry has its ``namespace/name`` as the key."""


class NamesSubsystem(Subsystem):
    """Keeps the files of :mod:`cilia.model.dns.zone` up to date."""

    def __init__(
        self, config: Config, node: NodeSubsystem, balancer: BalancerSubsystem, local: EndpointSubsystem
    ) -> None:
        self._config, self._balancer, self._pools = config, balancer, node.tables.pools
        self._directory = dns_directory(config.state_directory)
        self._writer = ZoneWriter(self._directory)
        self._pods = TableSubscriber(node.bus, POD_NAMES, ALL)
        self._addresses: tuple[str, ...] = ()
        self._clients: tuple[str, ...] = ()
        self._store_error = ""
        balancer.directory.service_changed.subscribe(self._on_service_change)
        balancer.checking_change.subscribe(self._check_change)
        node.registered.subscribe(self._on_registered)
        local.endpoints.changing.subscribe(self._put_client)
        local.lifecycle.before_start.subscribe(self._wait_client)
        for key in [key for key in self._writer.inherited if key.startswith(_CLIENT)]:
            self._writer.put(key, ())
        for pod in local.endpoints:
            self._put_client(None, pod)
        with suppress(OSError, ValueError):  # the port's redirect must not wait for a registration
            previous = msgspec.json.decode((self._directory / NAMES_FILE).read_bytes(), type=ResolverSettings)
            self._redirect_dns_port(previous)

    def loops(self) -> dict[str, Loop]:
        return {
            "names files": self._writer.run,
            "names sockets": self._store_sockets,
            "names clients": self._follow_pools,
            "names prune": self._prune_services,
            "table podnames": self._pods.run,
            "feed podnames": self._follow_pods,
        }

    def warnings(self) -> Iterable[str]:
        yield from (self._writer.error, self._store_error)
        if self._addresses and not self._pods.complete:
            yield "the DNS names of containers have not synced; check that the identity component is running"

    async def _check_change(self, check: ChangeCheck) -> None:
        if not check.scope.names:
            return
        await self._writer.wait_flushed()
        await asyncio.sleep(REFRESH_SECONDS)
        if self._writer.error:
            check.obstacles.append(self._writer.error)
        elif problem := await why_not_serving(self._directory / NAMES_FILE):
            check.obstacles.append(f"service names need cilia-dns, but {problem}")

    def _put_client(self, previous: Pod | None, pod: Pod) -> None:
        if pod.membership and not pod.disconnecting:
            view = View.of(pod.membership)
            self._writer.put(f"{_CLIENT}{pod.id}", [view.record(client_name(each)) for each in pod.addresses if each])
        elif previous and previous.membership:
            self._writer.put(f"{_CLIENT}{pod.id}", ())

    async def _wait_client(self, pod: Pod) -> None:
        """Delay an internal container until the resolver refuses to forward its queries."""
        if pod.membership and pod.membership.isolation is Isolation.INTERNAL:
            await self._writer.wait_flushed()
            if self._writer.error:
                raise Unavailable("the node's resolver", self._writer.error)
            await asyncio.sleep(REFRESH_SECONDS)

    def _on_registered(self, gateways: Addresses) -> None:
        self._addresses = tuple(filter(None, gateways))
        self._configure()

    async def _follow_pools(self) -> None:
        while True:
            await self._pools.wait_until(lambda: self._pools.complete and self._pod_networks() != self._clients)
            self._clients = self._pod_networks()
            self._configure()

    def _pod_networks(self) -> tuple[str, ...]:
        return tuple(sorted(cidr for pool in self._pools.rows(ONE_SHARD).values() for cidr in pool.cidrs))

    def _configure(self) -> None:
        if not (self._addresses and self._clients):
            return
        names = self._config.names
        settings = ResolverSettings(
            addresses=self._addresses,
            port=names.port,
            domain=names.domain,
            clients=self._clients,
            upstreams=names.servers,
            resolv_conf="" if names.upstreams else names.resolv_conf,
        )
        self._writer.configure(settings)
        self._redirect_dns_port(settings)

    def _redirect_dns_port(self, settings: ResolverSettings) -> None:
        """Translate port 53 to the resolver's port, if they differ, as a host port does."""
        addresses = () if settings.port == DNS_PORT else settings.addresses
        routes = [(address, protocol) for address in addresses for protocol in (IPPROTO_UDP, IPPROTO_TCP)]
        ports = tuple(ServicePort("", protocol, settings.port, host_port=DNS_PORT) for _, protocol in routes)
        service = Service(RESOLVER_ID, 0, ServiceType.CLUSTER_IP, ports, (), has_backends=True)
        backend, targets = Backend(0, node=self._config.node), (settings.port,) * len(routes)
        backends = {BackendKey("dns.resolver", address, targets): backend for address in addresses}
        self._balancer.reconciler.keep_unlisted(ServiceView(service, backends, tuple(each for each, _ in routes)))

    def _on_service_change(self, name: str, before: ServiceView | None, after: ServiceView | None) -> None:
        if before and after and after.service.cluster_ips and before.service == after.service:
            return  # only backends changed, and the records have the ClusterIP
        domain, cluster = self._config.names.domain, self._config.cluster
        self._writer.put(name, service_records(name, after, domain=domain, cluster=cluster) if after else ())

    async def _prune_services(self) -> None:
        """Remove the Services that were deleted while no agent ran."""
        directory = self._balancer.directory
        while inherited := {key for key in self._writer.inherited if not key.startswith(_POD)}:
            await self._balancer.wait_tables()
            for name in (inherited & self._writer.inherited).difference(directory.changed, directory.torn):
                self._writer.put(name, ())
            await asyncio.sleep(RETRY_SECONDS)
        await asyncio.Event().wait()

    async def _follow_pods(self) -> None:
        await self._pods.wait_complete()
        self._put_pods(self._pods.take_changes())
        for key in [key for key in self._writer.inherited if key.startswith(_POD)]:
            self._writer.put(key, ())
        async for changes in self._pods.changes():
            self._put_pods(changes)

    def _put_pods(self, changes: Iterable[Change[EndpointKey, PodNames]]) -> None:
        for change in changes:
            for key in change.removes:
                self._writer.put(f"{_POD}{key.node}/{key.id}", ())
            for key, row in change.upserts.items():
                self._writer.put(f"{_POD}{key.node}/{key.id}", pod_records(row, self._config.names.domain))

    async def _store_sockets(self) -> None:
        while True:
            try:
                self._store_error = ""
                (self._directory / ZONE_DIRECTORY).mkdir(parents=True, exist_ok=True)
                await store_sockets(self._directory)
            except OSError as error:
                self._store_error = (
                    f"failed to keep the DNS resolver's sockets open, "
                    f"so lookups may fail while cilia-dns restarts: {error}"
                )
                await asyncio.sleep(RETRY_SECONDS)


def open_names(core: Core, group: Group) -> None:
    """Open the feature. If names are off, remove their files, which stops the resolver."""
    config = core.config
    if config.names.enabled:
        group.add(NamesSubsystem(config, core.node, core.balancer, core.endpoints))
    else:
        directory = dns_directory(config.state_directory)
        (directory / NAMES_FILE).unlink(missing_ok=True)
        shutil.rmtree(directory / ZONE_DIRECTORY, ignore_errors=True)
    group.add(DockerSubsystem(core.node, core.pods, config.names))
