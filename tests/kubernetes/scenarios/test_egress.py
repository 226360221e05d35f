"""The egress gateway, turned on by its Helm value, with gateways that a Node label selects."""

import json
from contextlib import ExitStack, closing

import pytest

from laboratory.balancing.backends import Backends
from laboratory.balancing.clients import ClientPath, Flow
from laboratory.egress.client_log import ClientLog
from laboratory.egress.manifests import EGRESS_IPS, KIND, floating_policy
from laboratory.wait import block_until
from tests.cluster.egress.scene import source_of, targets
from tests.kubernetes.scenarios.installation import COMPONENT
from tests.kubernetes.scenarios.manifests import pod
from tests.kubernetes.scenarios.namespace import TIMEOUT

pytestmark = pytest.mark.timeout(900)
LABEL = "example.com/egress"
SELECTOR = {"matchLabels": {LABEL: "yes"}}
POLICY = floating_policy(
    selectors=[{"namespaceSelector": SELECTOR}], egressGateway={"nodeSelector": SELECTOR, "egressIP": EGRESS_IPS[0]}
)


@pytest.fixture
def undo(cluster, installation, world):
    """Turn the feature on, and start the outside server."""
    with ExitStack() as stack:
        stack.callback(cluster.cilia, "upgrade", "--wait", "--set=egressGateway.enabled=false")
        cluster.cilia("upgrade", "--wait", "--set=egressGateway.enabled=true")
        stack.callback(cluster.kubectl, "delete", KIND, "--all")
        stack.callback(cluster.kubectl, "label", "nodes", "--all", f"{LABEL}-")
        stack.callback(cluster.kubectl, "uncordon", "node1")
        stack.enter_context(closing(Backends())).serve(world)
        yield stack


def test_egress_ip_follows_node_labels_and_survives_a_cordon_and_new_agents(installation, undo, namespace, world):
    cluster = installation.cluster
    log = undo.enter_context(closing(ClientLog(cluster.layout, world)))

    def wait_for(*conditions):
        for each in conditions:
            cluster.kubectl("wait", f"{KIND}/partner", f"--for=condition={each}", TIMEOUT)

    cluster.kubectl("label", "namespace", namespace.name, f"{LABEL}=yes")
    cluster.apply(POLICY)
    wait_for("Ready=False")
    (client,) = namespace.start(pod("client", "node2"))
    ways = [ClientPath(client, target) for target in targets(world)]
    assert all(isinstance(source_of(way, seconds=0.5), OSError) for way in ways)

    cluster.kubectl("label", "node", "node1", f"{LABEL}=yes")
    wait_for("Ready", "Redundant=False")
    block_until(lambda: {*map(source_of, ways)} == {*EGRESS_IPS})
    flows = [undo.enter_context(closing(Flow(client, target))) for target in targets(world, ["tcp"])]
    before = [flow.ask() for flow in flows]

    cluster.kubectl("label", "node", "node2", f"{LABEL}=yes")
    wait_for("Redundant")
    cluster.kubectl("cordon", "node1")
    block_until(lambda: gateways_in_use(cluster) == ["node2"], poll_seconds=1)
    assert [flow.ask() for flow in flows] == before

    installation.kubectl("delete", "pods", "-l", f"{COMPONENT}=agent")
    installation.settle()
    assert [flow.ask() for flow in flows] == before
    assert log.read() == {*EGRESS_IPS}


def gateways_in_use(cluster):
    return [each["node"] for each in json.loads(cluster.cilia("egress", "list", "-o", "json")) if each["used_by"]]
