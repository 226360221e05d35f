"""Computes the DNS records of Services and pods. No I/O.

Services follow Kubernetes' DNS specification 1.1.0, and global Services also the multicluster DNS
specification 1.0.0 (KEP-1645).
"""

import struct
from collections.abc import Iterator
from socket import AF_INET, AF_INET6, inet_pton

from cilia.contracts.names import is_label
from cilia.contracts.networks import JoinedNetwork
from cilia.contracts.pod_names import PodNames, is_dns_name
from cilia.contracts.protocols import protocol_name
from cilia.contracts.services import BackendState, Service
from cilia.model.dns.message import RecordType, encode_name
from cilia.model.dns.views import View, owner_name, scoped_name
from cilia.model.dns.zone import CLUSTERSET, ZoneRecord
from services.agent.core.balancer.directory import ServiceView

MAX_NAME_LENGTH = 253


def service_records(key: str, view: ServiceView, *, domain: str, cluster: str) -> Iterator[ZoneRecord]:
    """Yield the records of the Service ``namespace/name``. Some may be repeated."""
    namespace, _, name = key.partition("/")
    if "." in name:  # host ports, or a local redirect policy
        return
    service = view.service
    local, shared = f"{name}.{namespace}.svc.{domain}", f"{name}.{namespace}.svc.{CLUSTERSET}"
    for address in service.cluster_ips:
        ports = tuple(port.port for port in service.ports)
        yield from _target_records(service, local, target=local, address=address, ports=ports)
        yield _ptr_record(address, local)
        if service.balancing.is_global:
            yield from _target_records(service, shared, target=shared, address=address, ports=ports)
    for at, backend in () if service.cluster_ips else view.backends.items():
        if backend.state is not BackendState.ACTIVE:
            continue
        host = backend.pod if is_label(backend.pod) else at.address.replace(".", "-").replace(":", "-")
        targets = {} if backend.cluster else {local: f"{host}.{local}"}
        if service.balancing.is_global:
            targets[shared] = f"{host}.{backend.cluster or cluster}.{shared}"
        for owner, target in targets.items():
            yield _address_record(owner, at.address)
            if len(target) <= MAX_NAME_LENGTH:
                yield from _target_records(service, owner, target=target, address=at.address, ports=at.ports)
                if owner == local or backend.cluster:
                    yield _ptr_record(at.address, target)


def pod_records(row: PodNames, domain: str) -> Iterator[ZoneRecord]:
    """Yield the records of a pod."""
    if row.membership is None:
        yield from _namespace_records(row, (), domain)
        return
    view = View.of(row.membership)
    for network in row.membership.networks:
        if row.membership.attached not in ("", network.name):
            continue
        shared = list(_namespace_records(row, network.aliases, domain))
        yield from shared
        yield from (view.record(owner_name(each)) for each in shared)
        for name, kind, data in (*shared, *_network_records(row, network, domain)):
            yield scoped_name(name, network.name), kind, data


def _network_records(row: PodNames, network: JoinedNetwork, domain: str) -> Iterator[ZoneRecord]:
    """Yield the records of ``NAME.NETWORK``, both as it is and as the search list extends it."""
    for name in filter(is_dns_name, (f"{each}.{network.name.lower()}" for each in (*row.names, *network.aliases))):
        # A network's name must not let a container answer for a Service or another namespace.
        if not name.endswith((".svc", ".pod", f".{domain}", f".{CLUSTERSET}")):
            yield from (_address_record(each, at) for each in (name, f"{name}.{domain}") for at in row.addresses)


def _namespace_records(row: PodNames, aliases: tuple[str, ...], domain: str) -> Iterator[ZoneRecord]:
    names = [f"{name}.{row.namespace}.pod.{domain}" for name in (*row.names, *aliases)]
    for address in row.addresses:
        yield from (_address_record(name, address) for name in names)
        yield from (_ptr_record(address, name) for name in names[:1])


def _target_records(
    service: Service, owner: str, *, target: str, address: str, ports: tuple[int, ...]
) -> Iterator[ZoneRecord]:
    """Yield a target's address record, and an SRV record for each named port."""
    yield (record := _address_record(target, address))
    for port, number in zip(service.ports, ports, strict=False):
        name = f"_{port.name}._{protocol_name(port.protocol).lower()}.{owner}"
        if number and 0 < len(port.name) < 63 and len(name) <= MAX_NAME_LENGTH:
            yield encode_name(name), RecordType.SRV, struct.pack("!3H", 0, 100, number) + record[0]


def _address_record(name: str, address: str) -> ZoneRecord:
    kind, family = (RecordType.AAAA, AF_INET6) if ":" in address else (RecordType.A, AF_INET)
    return encode_name(name), kind, inet_pton(family, address)


def _ptr_record(address: str, target: str) -> ZoneRecord:
    if ":" in address:
        name = b"\1" + "\1".join(inet_pton(AF_INET6, address).hex()[::-1]).encode() + b"\3ip6\4arpa\0"
    else:
        name = encode_name(".".join(reversed(address.split("."))) + ".in-addr.arpa")
    return name, RecordType.PTR, encode_name(target)
