"""What the command line says about egress gateways, beside what the packets do."""

from contextlib import closing

import pytest

from cilia.cli.localcluster.namespaces import ip
from laboratory.balancing.clients import SILENCE_SECONDS, ClientPath, distinct_flow
from laboratory.balancing.control import text_of
from laboratory.balancing.manifests import TARGET_PORT
from laboratory.egress.manifests import EGRESS_IPS, egress_policy, floating_policy
from laboratory.policies import Policies
from laboratory.wait import block_until
from services.agent.core.nat.health import CHECK_SECONDS
from tests.cluster.egress import BASE
from tests.cluster.egress.scene import source_of, targets

pytestmark = pytest.mark.cluster
CLUSTER_CONFIG = BASE


def test_explain_flows_and_egress_list_name_the_gateway_that_packets_use(scene):
    scene.apply(egress_policy(), gateways=())

    def check(gateway):
        scene.expect(scene.own(gateway), scene.client)
        for server, address in zip(scene.partner.addresses, scene.own(gateway), strict=True):
            explained = scene.cilia("policy", "explain", "shop/client", server, f"{TARGET_PORT}/TCP")
            assert all(each in explained for each in ("partner", gateway, address)), explained
            scene.wait_for_output(f"observe --last 4 --from-pod shop/client --to-ip {server}", gateway, address)
        assert [each["node"] for each in scene.show("egress", "list") if "node1" in each["used_by"]] == [gateway]

    check("node2")
    with scene.drained("node2"):
        scene.wait_for("node3", "node2")
        check("node3")
    scene.cilia("delete", "-f", "-", "--wait", text=text_of(egress_policy()))
    scene.expect(scene.own("node1"), scene.client)


@pytest.mark.parametrize(
    ("policy", "cause"),
    [(egress_policy("absent"), "no node matches"), (egress_policy(addresses=EGRESS_IPS), EGRESS_IPS[0])],
    ids=["no-node", "no-address"],
)
def test_policy_without_a_working_gateway_drops_packets_and_shows_in_status(scene, policy, cause):
    scene.services.store(policy)
    scene.wait_for_output("status", "partner", "has no gateway that works", cause)
    scene.expect_dropped(*scene.web[:2])
    scene.wait_for_output(f"observe --last 4 --verdict DROPPED --to-ip {scene.partner.ipv4}", "no-egress-gateway")
    scene.expect_log()


def test_status_names_a_missing_standby_until_it_gets_the_address(scene):
    scene.add_addresses(scene.hosts["node3"], EGRESS_IPS)
    scene.apply(egress_policy(addresses=EGRESS_IPS), gateways=["node3"])
    scene.expect(EGRESS_IPS)
    scene.wait_for_output("status", "has no standby gateway", "node2")
    scene.add_addresses(scene.hosts["node2"], EGRESS_IPS)
    scene.wait_for("node2", "node3")
    scene.cilia("status", "--strict", "--wait", "--timeout=60")


def test_status_names_a_gateway_that_has_no_route_to_one_destination(scene):
    gateway, route = f"-n {scene.hosts['node2'].network}", f"blackhole {scene.partner.ipv4}"
    ip(gateway, [f"route add {route}"])
    scene.apply(egress_policy())

    def is_reported():
        assert isinstance(source_of(ClientPath(scene.client, targets(scene.partner)[0]), seconds=0.5), OSError)
        return "this egress gateway has no" in " ".join(Policies(scene.cluster).cilia("status").stdout.split())

    try:
        block_until(is_reported, seconds=4 * CHECK_SECONDS)
    finally:
        ip(gateway, [f"route del {route}"])
    scene.cilia("status", "--strict", "--wait", "--timeout=60")


def test_egress_list_warns_about_an_l2_address_outside_the_gateways_subnets(scene):
    scene.apply(floating_policy(addresses=("192.0.2.7", EGRESS_IPS[1])))
    for view in scene.show("egress", "list"):
        assert [each.partition(",")[0] for each in view["problems"]] == ["192.0.2.7 is in no subnet of the uplinks"]


def test_port_exhaustion_is_reported_by_destination_and_evicts_nothing(scene):
    scene.cluster.restart("agent/node2", settings={"egress-gateway-ports": "20000,20015"})
    scene.undo.callback(scene.cluster.restart, "agent/node2")
    scene.apply(floating_policy("node2"), gateways=["node2"])
    for target in targets(scene.partner, ["tcp"]):
        way = ClientPath(scene.client, target)
        flows = [scene.undo.enter_context(closing(distinct_flow(way))) for _ in range(16)]
        assert isinstance(source_of(way, seconds=SILENCE_SECONDS), OSError)
        assert {flow.ask().source_port for flow in flows} == {*range(20000, 20016)}
    scene.expect(EGRESS_IPS, server=scene.add_server())
    ipv4, ipv6 = scene.partner.addresses
    scene.wait_for_output("status", "ports are exhausted", f"{ipv4}:{TARGET_PORT}/TCP", f"[{ipv6}]:{TARGET_PORT}/TCP")
    scene.wait_for_output(f"observe --last 4 --verdict DROPPED --to-ip {ipv4}", "nat-no-port")
    scene.expect_log(EGRESS_IPS)
