"""Gives each node of a site a second network card, on a link that has the pool's subnets."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from ipaddress import ip_network

from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.namespaces import ip
from laboratory.balancing.manifests import PUBLIC_NETWORKS
from laboratory.balancing.site import Site


@contextmanager
def second_link(site: Site, networks: Sequence[str] = PUBLIC_NETWORKS) -> Iterator[Machine]:
    """Yield the external host, whose bridge ``lan`` has a port ``to-NODE`` for each ``eth1``."""
    outside = f"-n {site.world.network}"
    with ExitStack() as undo:
        ip(outside, ["link add lan up type bridge mcast_snooping 0", *_add_addresses("lan", networks, 0)])
        undo.callback(ip, outside, ["link del lan"])
        for number, node in enumerate(site.cluster.state.nodes, 1):
            namespace = site.cluster.layout.namespace(node.name)
            ip(outside, [f"link add to-{node.name} up master lan type veth peer name eth1 netns {namespace}"])
            undo.callback(ip, outside, [f"link del to-{node.name}"])
            ip(f"-n {namespace}", ["link set eth1 up", *_add_addresses("eth1", networks, number)])
        yield site.world


def _add_addresses(device: str, networks: Sequence[str], number: int) -> Iterator[str]:
    for each in map(ip_network, networks):
        yield f"addr add {each[-2 - number]}/{each.prefixlen} dev {device}" + " nodad" * (each.version == 6)
