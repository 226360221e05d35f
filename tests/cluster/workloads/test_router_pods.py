"""A pod that routes, with real traffic to pods and a Service on both nodes."""

import asyncio
import socket
import subprocess
from collections.abc import AsyncIterator
from contextlib import closing
from ipaddress import ip_address
from itertools import product

import pytest
from msgspec.structs import replace

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.machine import Machine
from cilia.contracts.services import SERVICES
from cilia.contracts.workloads import Workload
from laboratory.balancing.backends import Backends
from laboratory.balancing.clients import ANSWER_SECONDS, SILENCE_SECONDS, Target
from laboratory.balancing.control import Services
from laboratory.balancing.manifests import PORT, PROTOCOLS, TARGET_PORT, service
from laboratory.policies import Policies
from laboratory.pool import Configuration, clear
from laboratory.wait import wait_until
from tests.cluster.workloads.site import Site

pytestmark = pytest.mark.cluster

ALTERS_CLUSTER = True
CLUSTER_CONFIG = Configuration(nodes=2)
SETTINGS = {"kubernetes-pod-cidrs": "false"}
CLIENTS = ("198.18.8.2", "2001:db8:8::2")
POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web, namespace: shop}
spec:
  endpointSelector: {matchExpressions: [{key: app, operator: In, values: [web, near]}]}
  ingress: [{fromEndpoints: [{matchLabels: {app: %s}}], toPorts: [%s]}]
"""
ANY_PORT = '{ports: [{port: "8080", protocol: ANY}]}'


@pytest.fixture
async def site(cluster: LocalCluster) -> AsyncIterator[Site]:
    site = Site(cluster)
    yield site
    Services(cluster).delete_all()
    clear(cluster)
    await site.clear()


def connect(router: Machine, source: str, target: Target, seconds: float) -> socket.socket:
    opened = router.open_socket(
        socket.SOCK_STREAM if target.protocol == "tcp" else socket.SOCK_DGRAM, to=target.address
    )
    opened.settimeout(seconds)
    opened.bind((source, 0))
    opened.connect_ex(target[:2])
    return opened


def seen_source(opened: socket.socket) -> str:
    """Return the client's address as the server saw it; empty if there is no answer."""
    try:
        opened.sendall(b"\n")
        return opened.recv(200).decode().split()[1]
    except OSError:
        return ""


def reaches(router: Machine, target: Target, seconds: float = SILENCE_SECONDS) -> bool:
    with closing(connect(router, CLIENTS[target.is_ipv6], target, seconds)) as opened:
        return seen_source(opened) == CLIENTS[target.is_ipv6]


async def test_router_pod_forwards_with_its_own_identity_until_it_is_revoked(site: Site) -> None:
    cluster, policies, row = site.cluster, Policies(site.cluster), Workload("router", (("app", "router"),))
    with closing(Backends()) as backends:
        async with site.publishing():
            await site.restart("node1", SETTINGS)
            site.tell_pod("node1", "router", row)
            router, near = await site.sandbox("node1", "router", "router"), await site.pod("node1", "near")
            far = cluster.pod("node2", "shop", "web", {"app": "web"})
            for address in CLIENTS:
                ip(router, f"address add {address} dev lo")
            for server in (near, far):
                backends.serve(server)
            Services(cluster).apply(service(type=None))
            await asyncio.to_thread(policies.apply, POLICY % ("router", ANY_PORT))
            ends = [(each, TARGET_PORT) for each in (*near.addresses, *far.addresses)]
            ends += [(each, PORT) for each in Services(cluster).read(SERVICES)["shop/web"].cluster_ips]
            targets = [Target(*end, protocol) for end, protocol in product(ends, PROTOCOLS)]
            assert not reaches(router, targets[0])

            site.tell_pod("node1", "router", replace(row, is_router=True))
            await wait_until(lambda: site.endpoint(router).is_router)
            assert [each for each in targets if not reaches(router, each, ANSWER_SECONDS)] == []
            spare = str(ip_address(router.ipv4) + 9)  # in the node's block, but no pod has it
            for address in (spare, far.ipv4):
                ip(router, f"address add {address} dev lo")
                with closing(
                    connect(router, address, Target(near.ipv4, TARGET_PORT, "udp"), SILENCE_SECONDS)
                ) as opened:
                    heard = backends.heard(near)
                    assert (seen_source(opened), backends.heard(near)) == ("", heard)
                ip(router, f"address del {address}/32 dev lo")
            host, device = cluster.host("node1"), site.endpoint(router).host_interface
            ip(host, f"route add {CLIENTS[0]} via {router.ipv4} dev {device} onlink")
            with closing(router.listen(TARGET_PORT)), closing(host.open_socket(socket.SOCK_STREAM)) as opened:
                opened.settimeout(ANSWER_SECONDS)
                opened.connect((CLIENTS[0], TARGET_PORT))
            shown = await asyncio.to_thread(policies.cilia, "endpoint", "get", "shop/router")
            assert "source check:" in shown.stdout
            with closing(connect(router, CLIENTS[0], Target(far.ipv4, TARGET_PORT), 1)) as lasting:
                await site.restart("node1", SETTINGS)
                assert seen_source(lasting) == CLIENTS[0]
                await asyncio.to_thread(policies.apply, POLICY % ("other", ANY_PORT))
                assert not any(reaches(router, each) for each in targets[1::4])
                await asyncio.to_thread(policies.apply, POLICY % ("router", ANY_PORT))
                assert seen_source(lasting) == CLIENTS[0]

                site.tell_pod("node1", "router", row)
                await wait_until(lambda: not site.endpoint(router).is_router)
                assert not seen_source(lasting)


def ip(machine: Machine, line: str) -> None:
    subprocess.run(["ip", "-n", machine.network, *line.split()], check=True)
