"""Builds the soak's policies and other objects. No I/O."""

from cilia.contracts.labels import CLUSTER
from laboratory.balancing.manifests import address_pool, service
from laboratory.bgp.manifests import advertisement, cluster_config, peer_config
from laboratory.cluster_policies import ALL_PODS, cluster_policy, ingress, pods, port
from laboratory.dns.manifests import SERVER
from laboratory.egress.manifests import floating_policy
from laboratory.kubernetes.gateway_api import gateway, route
from tests.cluster.host_firewall.scene import host_policy, rule
from tests.cluster.mesh.rules import clusterwide, in_shop

PLAIN, FILTERED, EDITED, ADMIN_DENIED, ADMIN_EDITED, ADMIN_ACCEPTED, MOVED = PORTS = range(8080, 8087)
"""All servers listen on all these ports. FILTERED has HTTP rules."""
SWITCHES = ("port", "http", "dns", "admin", "host", "moved")
"""The rules that edits open and close. ``moved`` opens MOVED at the server and closes it at the
client, so that its path is never allowed.
"""
DISCARD = 9
PARTNER = ("198.51.100.20", "2001:db8:100::20")
"""Addresses of the external host that pods reach through the egress gateway."""
GATEWAY = ("203.0.113.9", "2001:db8:80::9")
ANY_PUBLIC_ADDRESS = [{"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8", "169.254.169.254/32"]}]
GATEWAY_HOST = "shop.test"
NO_DEFAULT_DENY = {"enableDefaultDeny": {"ingress": False, "egress": False}}


def app(name):
    return {"matchLabels": {"app": name}}


def role(name, cluster):
    return {"matchLabels": {"role": name, CLUSTER: cluster}}


def http(path, **peers):
    return {
        "toPorts": [{"ports": [{"port": str(FILTERED), "protocol": "TCP"}], "rules": {"http": [{"path": path}]}}]
    } | peers


def lookups(pattern):
    return SERVER | {
        "toPorts": [{"ports": [{"port": "53", "protocol": "ANY"}], "rules": {"dns": [{"matchPattern": pattern}]}}]
    }


def east_policies(east, west, opened):
    """Return the policies in which the SWITCHES of ``opened`` allow their paths."""

    def if_open(switch, *items):
        return items if switch in opened else ()

    friends = {"fromEndpoints": [role("friend", east)]}
    api = [
        rule(PLAIN, ADMIN_DENIED, ADMIN_EDITED, *if_open("port", EDITED), *if_open("moved", MOVED), **friends),
        rule(PLAIN, fromEndpoints=[role("friend", west)]),
        *if_open("http", http("/beta/.*", **friends)),
    ]
    names = [{"matchPattern": "*.allowed.test"}, {"matchPattern": "*.beta.test"}]
    crawler = [rule(PLAIN, toFQDNs=names), *if_open("dns", lookups("*.beta.test"))]
    admin = cluster_policy(
        "admin",
        *if_open("admin", ingress("Accept", pods("client"), port(ADMIN_EDITED))),
        ingress("Accept", pods("stranger"), port(ADMIN_ACCEPTED)),
        ingress("Deny", ALL_PODS, port(ADMIN_DENIED), port(ADMIN_EDITED)),
    )
    return [
        in_shop("api", app("api"), ingress=api),
        in_shop("web", app("web"), ingress=[rule(PLAIN, fromEntities=["cluster"])]),
        in_shop("crawler", app("crawler"), egress=crawler),
        in_shop("client", app("client"), egressDeny=[rule(DISCARD, *if_open("moved", MOVED))], **NO_DEFAULT_DENY),
        admin,
        in_shop("world", app("web"), egress=[rule(DISCARD, toCIDRSet=ANY_PUBLIC_ADDRESS)], **NO_DEFAULT_DENY),
        host_policy(ingress=[rule(PLAIN, *if_open("host", EDITED), **friends)], egress=[{}]),
        *_for_many_pods(east),
    ]


def _for_many_pods(east):
    """Return a denial, a DNS rule and an HTTP rule for the shared layer of resolved policy."""
    others = {"key": "app", "operator": "NotIn", "values": ["client", "stranger", "crawler", "visitor", "web", "dns"]}
    only_api = {"matchExpressions": [others, {"key": "io.cilium.k8s.policy.gateway", "operator": "DoesNotExist"}]}
    no_foes = [rule(PLAIN, fromEndpoints=[role("foe", east)])]
    return [
        clusterwide("all-pods", {}, ingressDeny=no_foes, egress=[lookups("*.allowed.test")], **NO_DEFAULT_DENY),
        clusterwide("public", only_api, ingress=[http("/public/.*", fromEndpoints=[role("friend", east)])]),
    ]


def west_policies(east):
    remote = in_shop("remote", app("remote"), ingress=[http("/public/.*", fromEndpoints=[role("friend", east)])])
    return [remote, host_policy(ingress=[{}], egress=[{}])]


def global_service():
    ports = [{"port": 80, "targetPort": FILTERED}]
    return service("remote", {"global": "true"}, type="ClusterIP", selector={"app": "remote"}, ports=ports)


def east_objects():
    """Return the Services, the gateway, BGP for its addresses, and the egress gateway policy."""
    listener = {"name": "https", "port": 443, "protocol": "HTTPS", "tls": {"certificateRefs": [{"name": "shop"}]}}
    storefront = route()
    storefront["spec"]["rules"][0]["matches"] = [{"path": {"type": "PathPrefix", "value": "/public"}}]
    return [
        service("web", type="ClusterIP", selector={"app": "web", "ready": "true"}),
        global_service(),
        address_pool(),
        gateway(listeners=[listener], addresses=[{"value": each} for each in GATEWAY]),
        storefront,
        cluster_config(),
        peer_config(bfd="10x500ms", gracefulRestart={"enabled": True}),
        advertisement(),
        floating_policy(destinationCIDRs=[f"{PARTNER[0]}/32", f"{PARTNER[1]}/128"]),
    ]
