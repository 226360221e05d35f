"""Steps that the BGP tests share."""

import json

from laboratory.balancing.clients import Target, ask
from laboratory.balancing.manifests import PORT
from laboratory.bgp.manifests import advertisement, cluster_config, peer_config
from laboratory.policies import Policies
from laboratory.wait import block_until

NODES = ("node1", "node2", "node3")


class Network:
    def __init__(self, site, fabric):
        self.site, self.fabric = site, fabric
        self.cluster, self.router, self.apply = site.cluster, fabric.router, site.services.apply
        self.cilia = Policies(site.cluster).cilia

    def connect(self, *router_options, entries=(), **options):
        """Peer every node with the router, by eBGP over IPv4."""
        self.router.configure("remote-as external", *router_options, peers=self.fabric.ipv4)
        self.apply(cluster_config(), peer_config(**options), advertisement(*entries))

    def wait_for(self, prefixes, nodes=NODES):
        """Wait until the router forwards each prefix to exactly these nodes."""
        for each in prefixes:
            block_until(lambda each=each: self.fabric.advertisers(each) == set(nodes))
            block_until(lambda each=each: self.router.is_installed(each))

    def backends(self, address, flows=40):
        return {ask(self.site.world, Target(address, PORT)).backend.removeprefix("shop/") for _ in range(flows)}

    def show(self, *words):
        return json.loads(self.cilia(*words, "-o", "json").stdout)

    def sessions_opened(self):
        return [self.router.neighbours()[each]["connectionsEstablished"] for each in self.fabric.ipv4]

    def write_password(self, node, text, name="tor"):
        directory = self.cluster.layout.node_state(node) / "bgp-secrets"
        directory.mkdir(exist_ok=True)
        (directory / name).write_text(f"{text}\n")
