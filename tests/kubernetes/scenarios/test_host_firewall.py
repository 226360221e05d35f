"""The host firewall, turned on by its Helm value, with a default deny on all nodes.

The tests are consecutive steps, because turning the firewall on or off replaces all agents.
"""

import pytest

from cilia.cli.localcluster.external_host import external_host_of, host_of
from laboratory.wait import block_until
from tests.cluster.host_firewall.scene import KIND, host_policy, rule
from tests.kubernetes.scenarios.installation import COMPONENT, Installation
from tests.kubernetes.scenarios.manifests import pod
from tests.kubernetes.scenarios.namespace import SECONDS, TIMEOUT
from tests.kubernetes.scenarios.traffic import api_version, connects, reaches

pytestmark = pytest.mark.timeout(900)
PORT, PROBATION_SECONDS = 8099, 20
SELECTOR = {"matchLabels": {"firewall": "strict"}}
DENY_ALL = host_policy(nodeSelector=SELECTOR, ingress=[{}], egress=[{}])


@pytest.fixture(scope="module", autouse=True)
def policy_and_listeners(cluster):
    machines = [external_host_of(cluster.layout), *hosts_of(cluster)]
    for machine in machines:
        machine.listen(PORT).listen(4096)
    cluster.kubectl("label", "nodes", "--all", "firewall=strict")
    cluster.apply(DENY_ALL)
    yield
    for machine in machines:
        machine.close()
    cluster.kubectl("delete", KIND, "firewall", "manual", "--ignore-not-found")
    cluster.kubectl("label", "nodes", "--all", "firewall-")
    cluster.cilia("upgrade", "--wait", "--set=hostFirewall.enabled=false")
    Installation(cluster).settle()


def hosts_of(cluster):
    return [host_of(cluster.layout, each.underlay) for each in cluster.nodes]


def open_paths(cluster):
    """Return the nodes that the world reaches, and those that reach the world."""
    world = external_host_of(cluster.layout)
    inbound = [node.name for node in cluster.nodes if connects(world, node.underlay.ipv4, PORT, seconds=0.5)]
    return inbound, [node.name for node in hosts_of(cluster) if connects(node, world.ipv4, PORT, seconds=0.5)]


def wait_for_reason(cluster, reason, name="firewall"):
    """Return the status and the message of a policy's condition InForce, once it has a reason."""
    path = '{.status.conditions[?(@.type=="InForce")].reason}'
    cluster.kubectl("wait", f"--for=jsonpath={path}={reason}", f"{KIND}/{name}", TIMEOUT)
    (found,) = (each for each in cluster.get(KIND, name)["status"]["conditions"] if each["type"] == "InForce")
    return found["status"], found["message"]


def test_host_policy_is_in_force_only_once_the_firewall_is_on(cluster):
    assert wait_for_reason(cluster, "HostFirewallOff")[0] == "False"
    assert open_paths(cluster) == (["node1", "node2"],) * 2
    values = "--set=hostFirewall.enabled=true", f"--set=hostFirewall.probationSeconds={PROBATION_SECONDS}"
    cluster.cilia("upgrade", "--wait", *values)
    assert wait_for_reason(cluster, "Realised") == ("True", "enforced on 2 of 2 nodes")
    assert open_paths(cluster) == ([], [])


def test_unconfirmed_host_policy_gets_the_condition_rolled_back(cluster):
    cluster.apply(host_policy("manual", {"cilia.io/confirm": "manual"}, ingress=[rule(PORT)]))
    block_until(lambda: open_paths(cluster) == (["node1", "node2"], []))
    status, message = wait_for_reason(cluster, "RolledBack", "manual")
    assert (status, "cilia policy confirm" in message) == ("False", True)
    block_until(lambda: open_paths(cluster) == ([], []))
    assert wait_for_reason(cluster, "Realised")[0] == "True"
    cluster.kubectl("delete", KIND, "manual")


def test_cluster_survives_restarts_of_its_agents_and_servers_under_default_deny(cluster, installation, shop):
    with shop.undisturbed():
        cluster.control_plane.apiserver.kill()
        cluster.control_plane.start()
        deleted = installation.kubectl("delete", "pods", "-l", f"{COMPONENT} in (agent,server)")
        assert len(deleted.splitlines()) == 2 * len(cluster.nodes)
        assert open_paths(cluster) == ([], [])
        installation.settle()
    (later,) = shop.namespace.start(pod("later", "node1", app="client"))
    block_until(lambda: reaches(later, shop.web), seconds=SECONDS)
    assert api_version(cluster, later)["major"] == "1"
    assert shop.namespace.kubectl("exec", "later", "--", "hostname").strip() == "later"
    assert not any(connects(later, node.underlay.ipv4, PORT) for node in cluster.nodes)
    shop.check_changes()
    assert open_paths(cluster) == ([], [])


def test_node_opens_when_its_label_or_the_host_policy_is_deleted(cluster):
    cluster.kubectl("label", "node", "node2", "firewall-")
    block_until(lambda: open_paths(cluster) == (["node2"],) * 2)
    cluster.kubectl("delete", KIND, "firewall")
    block_until(lambda: open_paths(cluster) == (["node1", "node2"],) * 2)
