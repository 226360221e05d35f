"""SCTP Services with real packets. They use raw sockets, because a kernel may have no SCTP."""

import socket
from contextlib import closing
from itertools import count

import pytest
from scapy.layers.inet import IP
from scapy.layers.sctp import SCTP, SCTPChunkData
from scapy.packet import Raw

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.machine import Machine
from cilia.contracts.services import SERVICES
from laboratory.balancing.clients import ANSWER_SECONDS
from laboratory.balancing.control import Services
from laboratory.balancing.manifests import PORT, TARGET_PORT, service
from laboratory.pool import Configuration
from laboratory.traffic.raw_frames import sending_frames
from tests.cluster.attacks.test_offload import PACKET_VNET_HDR, SOL_PACKET, virtio_header

pytestmark = pytest.mark.cluster

CLUSTER_CONFIG = Configuration(nodes=2, external_host=True)
SOURCE_PORTS = count(20_000)


def packet(source: int, destination: int, **fields: int) -> bytes:
    return bytes(SCTP(sport=source, dport=destination, tag=7, **fields) / SCTPChunkData(data=bytes(range(200))))


def receive(opened: socket.socket) -> tuple[str, bytes]:
    opened.settimeout(ANSWER_SECONDS)
    data, (sender, *_) = opened.recvfrom(2000)
    return sender, data if opened.family == socket.AF_INET6 else data[20:]


def exchange(client: Machine, address: str, port: int, backend: Machine) -> None:
    with (
        closing(client.open_socket(socket.SOCK_RAW, socket.IPPROTO_SCTP, to=address)) as here,
        closing(backend.open_socket(socket.SOCK_RAW, socket.IPPROTO_SCTP, to=address)) as there,
    ):
        own = next(SOURCE_PORTS)
        for _ in range(2):
            here.sendto(packet(own, port), (address, 0))
            sender, data = receive(there)
            seen = int.from_bytes(data[:2])
            assert data == packet(seen, TARGET_PORT)
            there.sendto(packet(TARGET_PORT, seen), (sender, 0))
            assert receive(here) == (address, packet(port, own))


def test_pods_and_external_clients_reach_an_sctp_service_with_valid_crcs(cluster: LocalCluster) -> None:
    services, backend = Services(cluster), cluster.pod("node2", "shop", "web", {"app": "web"})
    pods = [cluster.pod(node, "shop", f"client-{node}", {"app": "client"}) for node in ("node1", "node2")]
    services.apply(service(type="NodePort", ports=[{"protocol": "SCTP", "port": PORT, "targetPort": TARGET_PORT}]))
    try:
        row = services.read(SERVICES)["shop/web"]
        for pod in pods:
            for address in row.cluster_ips:
                exchange(pod, address, PORT, backend)
        with (
            closing(backend.open_socket(socket.SOCK_RAW, socket.IPPROTO_SCTP)) as there,
            sending_frames(pods[1], (SOL_PACKET, PACKET_VNET_HDR, 1)) as sender,
        ):
            ip = IP(src=pods[1].ipv4, dst=row.cluster_ips[0], proto=socket.IPPROTO_SCTP)
            sender.send([bytes(ip / Raw(packet(9, PORT, chksum=0)))], virtio_header(34, 8))
            assert receive(there)[1] == packet(9, TARGET_PORT, chksum=0)  # left to the offload
        for client in (pods[0], cluster.external_host()):
            for address in (*cluster.host("node1").addresses, *cluster.host("node2").addresses):
                exchange(client, address, row.ports[0].node_port, backend)
    finally:
        services.delete_all()
