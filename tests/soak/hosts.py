"""Makes the soak's nodes as unfriendly as the manual permits, and destroys them."""

import shutil

from cilia.cli.localcluster.external_host import add_default_routes
from cilia.cli.localcluster.namespaces import delete_namespace, ip, set_sysctls
from cilia.cli.localcluster.underlay import plug_node
from laboratory.faults.firewalls import UFW, USUAL, set_firewall
from tests.soak.helpers import helpers_of, kill
from tests.soak.manifests import PORTS

MTU = 1400
OPENED = f"""
add rule inet ufw input udp dport {{ 3784, 51871-51872 }} accept comment "BFD and WireGuard"
add rule inet ufw input tcp dport {PORTS[0]}-{PORTS[-1]} accept comment "so that host policy decides"
"""


def make_unfriendly(cluster, node):
    """Give a node the rules of kube-proxy, Docker and ufw, a strict rp_filter and a small MTU."""
    namespace = cluster.layout.namespace(node)
    set_firewall(namespace, USUAL + UFW + OPENED)
    set_sysctls(namespace, {f"ipv4/conf/{device}/rp_filter": "1" for device in ("all", "default", "eth0")})
    ip(f"-n {namespace}", [f"link set eth0 mtu {MTU}"])
    ip(f"-n {cluster.layout.hub}", [f"link set to-{node} mtu {MTU}"])


def destroy(cluster, node):
    """Unplug a node, and take its processes, its kernel's state and its disk."""
    layout = cluster.layout
    ip(f"-n {layout.hub}", [f"link del to-{node}"])
    cluster.kill(f"agent/{node}")
    while helpers := helpers_of(cluster, node):
        kill(*helpers)
    delete_namespace(layout.namespace(node))
    shutil.rmtree(layout.pins / node)
    shutil.rmtree(layout.node_state(node))


def install(cluster, node):
    """Create a machine with a destroyed one's name and IP addresses, and a new MAC address."""
    record = next(each for each in cluster.state.nodes if each.name == node)
    plug_node(cluster.layout, record)
    add_default_routes(cluster.layout, record)
    make_unfriendly(cluster, node)
