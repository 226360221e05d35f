"""The deployment's traffic. Each function makes one attempt on a new connection."""

from cilia.cli.localcluster.namespaces import ip
from laboratory.balancing.clients import Target, ask
from laboratory.balancing.manifests import PORT, TARGET_PORT
from tests.cluster.http.web import status
from tests.cluster.lookups import look_up
from tests.cluster.outages.deployment import ALLOWED_NAME, FORBIDDEN_NAME

SECONDS = 2


def reaches(client, address, port=TARGET_PORT):
    return bool(ask(client, Target(address, port), seconds=SECONDS))


def between_nodes(deployment):
    return all(reaches(deployment.site.client, each) for each in deployment.site.web[1].addresses)


def masqueraded(deployment):
    return reaches(deployment.site.client, deployment.site.world.ipv4)


def cluster_ip(deployment):
    return reaches(deployment.site.client, deployment.lan.cluster_ips[0], PORT)


def node_port(deployment):
    return reaches(deployment.site.world, deployment.site.node.ipv4, deployment.lan.ports[0].node_port)


def l2_address(deployment):
    address = deployment.lan.balancer_ips[0]
    ip(f"-n {deployment.cluster.layout.hub}", [f"neigh flush to {address}"])
    return reaches(deployment.site.world, address, PORT)


def bgp_address(deployment):
    return reaches(deployment.site.world, deployment.routed.balancer_ips[0], PORT)


def service_name(deployment):
    found = look_up(deployment.site.client, "lan.shop.svc.cluster.local", seconds=SECONDS)
    return found == [deployment.lan.cluster_ips[0]]


def _resolve(deployment, name, over):
    return look_up(deployment.crawler, name, server=deployment.dns_server.ipv4, over=over, seconds=SECONDS)


def dns_rule(deployment, over="udp"):
    found = _resolve(deployment, ALLOWED_NAME, over)
    return bool(found) and reaches(deployment.crawler, found[0])


def dns_rule_over_tcp(deployment):
    return dns_rule(deployment, "tcp")


def http_rule(deployment):
    return status(deployment.site.client, deployment.api.ipv4, seconds=SECONDS) == 200


def forbidden_path(deployment):
    return status(deployment.site.client, deployment.api.ipv4, "/admin", seconds=SECONDS) == 200


def forbidden_client(deployment):
    return status(deployment.site.web[0], deployment.api.ipv4, seconds=0.5) == 200


def forbidden_name(deployment):
    return any(_resolve(deployment, FORBIDDEN_NAME, over) for over in ("udp", "tcp"))


def forbidden_address(deployment):
    """Connect to an address that no lookup has returned."""
    return reaches(deployment.crawler, deployment.site.world.ipv6)


ALLOWED = (
    between_nodes,
    masqueraded,
    cluster_ip,
    node_port,
    l2_address,
    bgp_address,
    service_name,
    dns_rule,
    dns_rule_over_tcp,
    http_rule,
)
FORBIDDEN = (forbidden_path, forbidden_client, forbidden_name, forbidden_address)
