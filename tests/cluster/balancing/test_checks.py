"""Active checks of backends, and healthCheckNodePort, on a cluster."""

import json
from contextlib import closing

import pytest

from cilia.contracts.agent_events import AgentEventKind, AgentEvents, RecallEvents
from cilia.contracts.services import BACKENDS, BackendState
from cilia.kernel.reach.sockets import listen
from laboratory.balancing.clients import Flow, Target, ask
from laboratory.balancing.site import Site
from laboratory.policies import Policies
from laboratory.wait import block_until
from services.agent.core.balancer.frontends import Kind

pytestmark = pytest.mark.cluster
CHECKED = {"service.cilia.io/health-check": "tcp", "service.cilia.io/health-check-interval": "100ms"}
ONLY_THE_CLIENT = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: only-the-client, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: web}}
  ingress: [{fromEndpoints: [{matchLabels: {app: client}}]}]
  egress: [{}]
"""
PORT = 30999


def quarantined(site: Site) -> set[str]:
    return {key.address for key, row in site.services.read(BACKENDS).items() if row.state is BackendState.QUARANTINED}


def events(site: Site, node: str, kind: AgentEventKind) -> str:
    told = site.cluster.agent_call(node, "events", RecallEvents(), AgentEvents).events
    return "\n".join(f"{event.subject}: {event.detail}" for event in told if event.kind is kind)


def poll(site: Site, node: str, port: int = PORT) -> set[tuple[int, int] | None]:
    """Return status and local endpoints as another node and the world hear them; None: refused."""
    heard: set[tuple[int, int] | None] = set()
    for client in (site.node, site.world):
        for address in site.cluster.host(node).addresses:
            try:
                with closing(Flow(client, Target(address, port))) as flow, flow.socket.makefile("rb") as answer:
                    flow.socket.sendall(b"GET /healthz HTTP/1.1\r\n\r\n")
                    status, *_, body = answer.readlines()
                heard.add((int(status.split()[1]), json.loads(body)["localEndpoints"]))
            except (ConnectionError, ValueError):
                heard.add(None)
    return heard


def test_dead_backend_is_quarantined_until_restarted_agent_finds_it_healthy(site: Site, policies: Policies) -> None:
    policies.apply(ONLY_THE_CLIENT)
    targets = site.targets(site.expose("web", CHECKED), Kind.CLUSTER_IP)
    ill = site.web[1]
    site.backends.stop(ill)
    block_until(lambda: quarantined(site) == set(ill.addresses))
    assert f"shop/web: port 8080 of {ill.ipv4}: ECONNREFUSED" in events(site, "node2", AgentEventKind.BACKEND_FAILING)
    site.cluster.restart("agent/node2")
    assert site.services.wait().complete
    assert {ask(site.client, target).backend for target in targets * 10} == {site.web[0].name, site.web[2].name}
    site.backends.serve(ill)
    block_until(lambda: not quarantined(site))


def test_health_check_node_port_reports_local_backends_and_closes_with_service(site: Site) -> None:
    """healthCheckNodePort reports only local backends, and closes when the service is deleted."""

    def expose(pod: str, port: int = PORT) -> None:
        site.expose(selector={"name": pod}, externalTrafficPolicy="Local", healthCheckNodePort=port)

    with listen(site.cluster.host("node3"), PORT):
        expose("web2")
        failure = f"shop/web: failed to open healthCheckNodePort {PORT}"
        block_until(lambda: failure in events(site, "node3", AgentEventKind.PORT_TAKEN))
    block_until(lambda: (poll(site, "node2"), poll(site, "node3")) == ({(200, 1)}, {(503, 0)}))
    site.services.mark("shop/web", "web2", BackendState.TERMINATING)
    assert poll(site, "node2") == {(503, 0)}
    expose("web3", PORT + 1)
    block_until(lambda: (poll(site, "node3", PORT + 1), poll(site, "node3")) == ({(200, 1)}, {None}))
    site.services.delete_all()
    block_until(lambda: poll(site, "node3", PORT + 1) == {None})
