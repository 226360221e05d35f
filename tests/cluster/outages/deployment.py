"""Two nodes with all features on together, and with the default timers."""

import json
import os
from contextlib import ExitStack, closing

from cilia.cli.localcluster.cluster import hubble_with_history
from cilia.cli.localcluster.namespaces import ip
from laboratory.balancing.manifests import PUBLIC_NETWORKS
from laboratory.balancing.segment import Segment
from laboratory.balancing.site import Site
from laboratory.bgp.fabric import Fabric
from laboratory.bgp.manifests import ALL_SERVICES, advertisement, cluster_config, l2_policy, peer_config
from laboratory.cluster import LocalCluster
from laboratory.dns.manifests import SERVER_LABELS, SERVER_NAMESPACE, by_name
from laboratory.dns.servers import dnsmasq
from laboratory.faults.firewalls import USUAL, set_firewall
from laboratory.policies import Policies
from laboratory.programs.envoy import envoy_path
from tests.cluster.http.web import PUBLIC, policy, serving

ALLOWED_NAME, FORBIDDEN_NAME = "allowed.test", "forbidden.test"


def service_named(name):
    return {"matchLabels": {"io.kubernetes.service.name": name}}


class Deployment(ExitStack):
    """A cluster with mutual TLS, encryption, service names, and hubble with its history.

    Attributes:
        site: ``client`` on node1, a ``web`` backend on each node, and the external host ``world``.
        lan, routed: Services for the backends. L2 announces the first, and BGP the second.
        api: A pod on node2. Its HTTP rule admits only ``site.client``, and only to /public.
        crawler: A pod on node1. It may look up ALLOWED_NAME at ``dns_server``, and connect to it.
    """

    def start(self):
        name = f"outages-{os.getpid()}"
        self.cluster = LocalCluster.up(
            name,
            nodes=2,
            external_host=True,
            secure=True,
            encrypt=True,
            can_mesh=True,
            hubble=hubble_with_history(name),
            agent_settings={"proxy-envoy": str(envoy_path()), "names-enabled": "true", "names-upstreams": "none"},
            service_settings={"loadbalancer": {"external-networks": "192.0.2.0/24"}},
            forks=True,
        )
        self.callback(self.cluster.down)
        for node in self.cluster.state.nodes:
            set_firewall(self.cluster.layout.namespace(node.name), USUAL)
        self.policies = Policies(self.cluster)
        self.cilia = self.policies.cilia
        self.site = self.enter_context(closing(Site(self.cluster)))
        self._add_services()
        self._add_rules()

    def problems(self):
        """Run ``cilia status``, and return ``PART: DETAIL`` of each check that is not OK."""
        run = self.cilia("status", "--strict", "-o", "json")
        assert run.stdout, run.stderr
        checks = json.loads(run.stdout)["checks"]
        found = [f"{each['part']}: {each['detail']}" for each in checks if each["level"] != "ok"]
        assert bool(found) == bool(run.returncode), run.stdout
        return found

    def _add_services(self):
        ip(f"-n {self.cluster.layout.hub}", [f"route del {each}" for each in PUBLIC_NETWORKS])
        self.fabric = self.enter_context(closing(Fabric(self.cluster)))
        self.fabric.router.configure("remote-as external", peers=self.fabric.ipv4)
        self.site.services.apply(
            l2_policy(serviceSelector=service_named("lan")),
            cluster_config(),
            peer_config(),
            advertisement(ALL_SERVICES | {"selector": service_named("routed")}),
        )
        self.lan, self.routed = self.site.expose("lan"), self.site.expose("routed")
        self.segment = Segment(self.site, self.lan.balancer_ips)

    def _add_rules(self):
        self.api = self.cluster.pod("node2", "shop", "api", {"app": "api"})
        self.crawler = self.cluster.pod("node1", "default", "crawler", {"app": "crawler"})
        self.dns_server = self.cluster.pod("node2", SERVER_NAMESPACE, "dns", SERVER_LABELS)
        self.enter_context(serving(self.api))
        self.site.backends.serve(self.site.world)
        records = f"--address=/test/{self.site.world.ipv4}"
        self.enter_context(dnsmasq(self.dns_server, self.cluster.layout.log("dnsmasq"), records))
        http = policy("ingress", PUBLIC, name="api", spec={"endpointSelector": {"matchLabels": {"app": "api"}}})
        self.policies.apply(f"{by_name([ALLOWED_NAME], [ALLOWED_NAME], app='crawler')}\n{http}")
