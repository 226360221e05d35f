"""Observes L2 announcements from the router on the nodes' Ethernet segment.

Tests use it to see which nodes reply to ARP for a Service address, and which node is in the
router's neighbour cache. It can also unplug a node, and freeze or kill an agent.
"""

import json
import socket
import subprocess
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from cilia.cli.localcluster.layout import HUB_ADDRESS, netns_path
from cilia.cli.localcluster.namespaces import ip
from cilia.contracts.services import SERVICES, Service
from cilia.runtime.net.netns import inside
from cilia.runtime.net.readiness import readable
from laboratory.balancing.manifests import NAMESPACE, PUBLIC_NETWORKS, address_pool, service
from laboratory.balancing.site import Site
from services.agent.base.address import parse_packed
from services.agent.base.datapath.netlink.queries import mac_of
from services.agent.features.l2.neighbours import ARP, BROADCAST, ETH_P_ARP, ETHERNET, IPV4_ON_ETHERNET, REPLY, REQUEST
from services.agent.features.l2.rank import Candidate, candidate_id

BRIDGE: Final = "br0"
LISTEN_SECONDS: Final = 0.15


class Segment:
    """Makes a site's router treat ``networks`` as on-link, until ``Site.route_via`` is called."""

    def __init__(self, site: Site, networks: Iterable[str] = PUBLIC_NETWORKS) -> None:
        self._site, self._hub = site, site.cluster.layout.hub
        self._nodes: dict[str, str] = {}
        for node in site.cluster.state.nodes:
            with inside(netns_path(site.cluster.layout.namespace(node.name))):
                self._nodes[mac_of("eth0")] = node.name
        self._ip(*(f"route replace {network} dev {BRIDGE}" for network in networks))
        self.forget()

    def announce(self, **spec: Any) -> Service:
        """Apply a Service whose addresses are announced, and return its table row."""
        self._site.services.apply(address_pool(announce=True), service(**spec))
        return self._site.services.read(SERVICES)[f"{NAMESPACE}/web"]

    def ranking(self, address: str) -> list[str]:
        """Return the nodes in the order in which they win the election for an address."""
        cluster, packed = self._site.cluster.layout.name, parse_packed(address)
        each = {node: Candidate(candidate_id(cluster, node, "eth0")) for node in self._nodes.values()}
        return sorted(each, key=lambda node: sum(other.outranks(each[node], packed) for other in each.values()))

    def believed(self, address: str) -> str:
        """Return the node in the router's neighbour cache for an address, or an empty string."""
        entries = json.loads(subprocess.check_output(["ip", "-n", self._hub, "-json", "neigh", "show", address]))
        return "".join(self._nodes.get(each.get("lladdr"), "") for each in entries)

    def forget(self) -> None:
        """Empty the router's cache of public addresses."""
        for network in PUBLIC_NETWORKS:
            self._ip(f"neigh flush to {network}")

    def mislead(self, address: str) -> None:
        """Put an unused MAC address into the router's neighbour cache for an address."""
        self._ip(f"neigh replace {address} dev {BRIDGE} lladdr 02:00:00:00:00:01 nud stale")

    def arping(self, address: str) -> list[str]:
        """Send one ARP request, and return the nodes that reply within LISTEN_SECONDS."""
        with self._site.cluster.entered(), socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as opened:
            opened.bind((BRIDGE, ETH_P_ARP))
            mac, target = opened.getsockname()[4], socket.inet_aton(address)
            request = ARP.pack(IPV4_ON_ETHERNET, REQUEST, mac, socket.inet_aton(str(HUB_ADDRESS)), bytes(6), target)
            opened.send(ETHERNET.pack(BROADCAST, mac, ETH_P_ARP) + request)
            time.sleep(LISTEN_SECONDS)
            nodes = []
            while readable([opened]):
                _, operation, sender_mac, sender, _, _ = ARP.unpack_from(opened.recv(128), ETHERNET.size)
                if (operation, sender) == (REPLY, target):
                    nodes.append(self._nodes[sender_mac.hex(":")])
            return nodes

    @contextmanager
    def unplugged(self, node: str) -> Iterator[None]:
        """Take a node's carrier away for the block."""
        self._ip(f"link set to-{node} down")
        try:
            yield
        finally:
            self._ip(f"link set to-{node} up")

    @contextmanager
    def frozen(self, node: str) -> Iterator[None]:
        """Suspend a node's agent during the block."""
        self._site.cluster.freeze(f"agent/{node}")
        try:
            yield
        finally:
            self._site.cluster.thaw(f"agent/{node}")

    @contextmanager
    def killed(self, node: str) -> Iterator[None]:
        """Kill a node's agent, and start it again after the block."""
        self._site.cluster.kill(f"agent/{node}")
        try:
            yield
        finally:
            self._site.cluster.start(f"agent/{node}")

    def _ip(self, *commands: str) -> None:
        ip(f"-n {self._hub}", commands)
