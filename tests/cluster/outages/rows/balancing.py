"""L2 announcements, BGP, masquerading and local redirects."""

from contextlib import contextmanager
from functools import partial

from cilia.cli.localcluster import processes
from cilia.cli.localcluster.layout import HUB_ADDRESS
from cilia.cli.localcluster.namespaces import ip
from laboratory.balancing.manifests import NAMESPACE, PORT, TARGET_PORT, service
from laboratory.balancing.second_link import second_link
from laboratory.bgp.manifests import cilium_object
from tests.cluster.outages.deployment import service_named
from tests.cluster.outages.probes import bgp_address, masqueraded, reaches
from tests.cluster.outages.row import Row
from tests.cluster.outages.rows.kernel_state import run_in

NODES = ("node1", "node2")
ON_SECOND_LINK, REDIRECTED = "192.0.2.10", "169.254.20.10"


def second_policy(interface):
    spec = {"externalIPs": True, "interfaces": [interface], "serviceSelector": service_named("second")}
    return cilium_object("L2AnnouncementPolicy", "second", spec)


@contextmanager
def on_second_link(deployment):
    services = deployment.site.services
    with second_link(deployment.site, ["192.0.2.0/24"]):
        services.apply(service("second", type="ClusterIP", externalIPs=[ON_SECOND_LINK]), second_policy("^eth[0-9]+"))
        yield
        services.delete("Service/shop/second", "CiliumL2AnnouncementPolicy//second")


def second_address(deployment):
    ip(f"-n {deployment.site.world.network}", ["neigh flush dev lan"])
    return reaches(deployment.site.world, ON_SECOND_LINK, PORT)


@contextmanager
def switch_ports(broken, working, deployment):
    ip(f"-n {deployment.site.world.network}", [f"link set to-{node} {broken}" for node in NODES])
    yield
    ip(f"-n {deployment.site.world.network}", [f"link set to-{node} {working}" for node in NODES])


@contextmanager
def wrong_interface(deployment):
    deployment.site.services.apply(second_policy("eth0"))
    yield
    deployment.site.services.apply(second_policy("eth1"))


@contextmanager
def dead_speakers(deployment):
    for node in NODES:
        processes.kill(deployment.fabric.speakers[node])
    yield
    for node in NODES:
        deployment.fabric.start_speaker(node)


@contextmanager
def silent_router(deployment):
    """The router shares its namespace with NATS, so only BGP and pings are dropped."""
    rules = "tcp sport { 179, 10179 } drop; tcp dport { 179, 10179 } drop; icmp type echo-request drop;"
    hub = deployment.cluster.layout.hub
    run_in(hub, f"nft 'table ip silent {{ chain in {{ type filter hook input priority 0; {rules} }}; }}'")
    yield
    run_in(hub, "nft delete table ip silent")


@contextmanager
def default_route(change, deployment):
    ip(f"-n {deployment.site.node.network}", [change])
    yield
    ip(f"-n {deployment.site.node.network}", [f"route replace default via {HUB_ADDRESS}"])


@contextmanager
def with_redirect(deployment):
    site = deployment.site
    frontend = {"addressMatcher": {"ip": REDIRECTED, "toPorts": [{"port": str(PORT), "protocol": "TCP"}]}}
    backend = {
        "localEndpointSelector": {"matchLabels": {"app": "web"}},
        "toPorts": [{"port": str(TARGET_PORT), "protocol": "TCP"}],
    }
    spec = {"redirectFrontend": frontend, "redirectBackend": backend}
    deployment.cluster.kill("service/loadbalancer-1")
    deployment.cluster.start("service/loadbalancer-1", settings={"redirect-networks": f"{REDIRECTED}/32"})
    site.services.apply(cilium_object("LocalRedirectPolicy", "cache", spec, namespace=NAMESPACE))
    yield
    site.services.delete("CiliumLocalRedirectPolicy/shop/cache")


@contextmanager
def no_local_backend(deployment):
    deployment.site.web[0].relabel({"app": "other"})
    yield
    deployment.site.web[0].relabel({"app": "web", "name": "web1"})


def redirected(deployment):
    return reaches(deployment.site.client, REDIRECTED, PORT)


l2 = partial(Row, "l2", traffic=[second_address], setup=on_second_link, must_report=True)
bgp = partial(Row, "bgp", traffic=[bgp_address], must_report=True)
masquerading = partial(Row, "masquerading", traffic=[masqueraded])

ROWS = (
    l2("link down", partial(switch_ports, "down", "up"), "eth1 has no link"),
    l2("switch forwards nothing", partial(switch_ports, "nomaster", "master lan"), "each other's election frames"),
    l2("wrong interface", wrong_interface, "add eth1 to spec.interfaces"),
    bgp("speakers dead", dead_speakers, "BGP speaker.*not running"),
    bgp("router silent", silent_router, "stopped answering pings"),
    masquerading("no default route", partial(default_route, "route del default"), "lost its IPv4 default route"),
    masquerading(
        "gateway dead",
        partial(default_route, "route replace default via 192.0.2.1 dev eth0 onlink"),
        "gateway 192.0.2.1 does not answer",
    ),
    Row(
        "redirect", "no backend", no_local_backend, "^node1: .*selects no ready pod", [redirected], setup=with_redirect
    ),
)
