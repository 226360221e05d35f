"""ClusterIPs that a BIRD router learns by BGP, with a client behind that router."""

import json
import subprocess
from contextlib import closing

import pytest

from cilia.cli.localcluster.layout import HUB_ADDRESS
from cilia.cli.localcluster.namespaces import ip
from laboratory.balancing.clients import SILENCE_SECONDS, SILENT, ask, outcome
from laboratory.balancing.manifests import PORT, service
from laboratory.balancing.site import Site
from laboratory.bgp.fabric import Fabric
from laboratory.bgp.manifests import NODE_ASN, advertisement, cluster_config, peer_config
from laboratory.bgp.router import ROUTER_ASN
from laboratory.policies import Policies
from laboratory.pool import Configuration
from laboratory.wait import block_until
from services.agent.core.balancer.frontends import Kind

pytestmark = pytest.mark.cluster
ALTERS_CLUSTER = True
SETTING = "balancer-external-cluster-ips"
CLUSTER_CONFIG = Configuration(nodes=2, external_host=True, agent_settings=((SETTING, "true"),))
SHOWN = {
    "advertisementType": "Service",
    "service": {"addresses": ["ClusterIP"]},
    "selector": {"matchLabels": {"shown": "yes"}},
}
ROUTER = f"""
router id {HUB_ADDRESS};
protocol device {{ }}
protocol kernel {{ merge paths; ipv4 {{ export all; }}; }}
protocol kernel {{ merge paths; ipv6 {{ export all; }}; }}
template bgp node {{
  local as {ROUTER_ASN}; passive;
  ipv4 {{ import all; export none; }};
  ipv6 {{ import all; export none; }};
}}
"""


@pytest.fixture
def site(shared_cluster, tmp_path):
    with closing(Site(shared_cluster)) as site, closing(Fabric(shared_cluster)) as fabric:
        peers = (f"protocol bgp from node {{ neighbor {each} as {NODE_ASN}; }}\n" for each in fabric.ipv4)
        (tmp_path / "bird.conf").write_text(ROUTER + "".join(peers))
        command = ["ip", "netns", "exec", shared_cluster.layout.hub, "bird", "-f", "-c", "bird.conf", "-s", "bird.ctl"]
        with subprocess.Popen(command, cwd=tmp_path) as router:
            try:
                yield site
            finally:
                router.terminate()


def count_next_hops(site, address):
    command = ["ip", "-n", site.cluster.layout.hub, "-6" if ":" in address else "-4", "-j", "route", "show", address]
    return sum(len(route.get("nexthops", [route])) for route in json.loads(subprocess.check_output(command)))


def wait_for_next_hops(site, addresses, count):
    block_until(lambda: all(count_next_hops(site, each) == count for each in addresses))


def shown(**spec):
    manifest = service(type="ClusterIP", **spec)
    manifest["metadata"]["labels"] = {"shown": "yes"}
    return manifest


def test_outside_client_reaches_advertised_cluster_ips_only_through_nodes_that_expose_them(site):
    cilia, hub = Policies(site.cluster).cilia, site.cluster.layout.hub
    row, hidden = site.expose(type="ClusterIP"), site.expose("hidden", type="ClusterIP")
    text = "\n---\n".join(map(json.dumps, (shown(), cluster_config(), peer_config(), advertisement(SHOWN))))
    done = cilia("apply", "-f", "-", "--wait", text=text)
    assert done.returncode == 0, done.stdout + done.stderr
    wait_for_next_hops(site, row.cluster_ips, 2)
    assert [count_next_hops(site, each) for each in hidden.cluster_ips] == [0, 0]
    targets = site.targets(row, Kind.CLUSTER_IP)
    for target in targets:
        assert {ask(site.world, target).backend for _ in range(30)} == {"shop/web1", "shop/web2"}
        assert outcome(site.world, target._replace(port=PORT + 1), seconds=SILENCE_SECONDS) == SILENT
    assert f"{row.cluster_ips[0]}/32" in cilia("bgp", "routes").stdout
    assert "shop/web2" in cilia("service", "trace", "--from", site.world.ipv4, "--to", "shop/web:80/TCP").stdout

    site.services.apply(shown(internalTrafficPolicy="Local", selector={"name": "web2"}))
    wait_for_next_hops(site, row.cluster_ips, 1)
    for target in targets:
        answer = ask(site.world, target)
        assert (answer.backend, answer.source) == ("shop/web2", site.world.addresses[target.is_ipv6])

    site.cluster.restart("agent/node2", settings={SETTING: "false"})
    wait_for_next_hops(site, row.cluster_ips, 0)
    block_until(lambda: "balancer.external_cluster_ips" in cilia("status").stdout)
    routes = zip(row.cluster_ips, site.cluster.host("node2").addresses, strict=True)
    ip(f"-n {hub}", [f"route add {address} via {node}" for address, node in routes])
    for target in targets:
        assert outcome(site.world, target, seconds=SILENCE_SECONDS) == SILENT
        assert ask(site.web[1], target).backend == "shop/web2"
