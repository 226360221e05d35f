"""Steps for the profile ``bgp``. Two nodes peer with each other, so no router is needed."""

from cilia.kernel.bird.config import DEFAULT_LISTEN_PORT
from laboratory.balancing.control import text_of
from laboratory.bgp.manifests import NODE_ASN, POD_NETWORKS, advertisement, cluster_config, peer, peer_config
from laboratory.wait import block_until

SPEAKERS = ("bgp1", "bgp2", "bgp3")


def objects(cluster):
    addresses = {each["name"]: each["ipv4"] for each in cluster.json("node", "list")}
    configs = (
        cluster_config(
            peer(peerAddress=addresses[other], peerASN=NODE_ASN),
            name=node,
            nodeSelector={"matchLabels": {"kubernetes.io/hostname": node}},
        )
        for node, other in (("node1", "node2"), ("node2", "node1"))
    )
    return text_of(*configs, peer_config(transport={"peerPort": DEFAULT_LISTEN_PORT}), advertisement(POD_NETWORKS))


def start_speakers(cluster):
    """the profile bgp starts speakers, which advertise their nodes' pod networks"""
    cluster.compose("--profile", "bgp", "up", "-d", *SPEAKERS)
    cluster.cilia("apply", "-f", "-", text=objects(cluster))
    block_until(lambda: {each["node"] for each in cluster.json("bgp", "routes")} == {"node1", "node2"})


def stop_speakers(cluster):
    """the sessions go with their objects"""
    cluster.cilia("delete", "-f", "-", text=objects(cluster))
    block_until(lambda: not cluster.json("bgp", "peers"))
    cluster.compose("--profile", "bgp", "rm", "--stop", "--force", *SPEAKERS)
