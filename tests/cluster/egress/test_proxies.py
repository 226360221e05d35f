"""The egress gateway with network policy, toFQDNs, the DNS proxy and Envoy."""

import socket

import pytest

from laboratory.balancing.control import text_of
from laboratory.balancing.manifests import TARGET_PORT
from laboratory.dns.streams import answer, query
from laboratory.egress.manifests import EGRESS_IPS, floating_policy
from laboratory.programs.envoy import envoy_path
from tests.cluster.host_firewall.scene import PASS_SECONDS, cidrs, pod_policy, rule
from tests.cluster.http.web import PUBLIC, assert_filtered, serving, status
from tests.cluster.test_dns_over_tcp import look_up

pytestmark = pytest.mark.cluster
NAME, HTTP_PORT = "api.example.test", 8088


def inspecting(port, protocol, **rules):
    ports = [{"port": str(port), "protocol": protocol}]
    return {"toEntities": ["world"], "toPorts": [{"ports": ports, "rules": rules}]}


BY_NAME = pod_policy(
    "web", egress=[inspecting(53, "ANY", dns=[{"matchName": NAME}]), rule(TARGET_PORT, toFQDNs=[{"matchName": NAME}])]
)
BY_PATH = pod_policy("web", egress=[inspecting(HTTP_PORT, "TCP", http=[PUBLIC])])


def look_up_by_udp(pod, server, address):
    """Resolve NAME to the address of the DNS server itself."""
    with (
        pod.open_socket(socket.SOCK_DGRAM, to=address) as asking,
        server.open_socket(socket.SOCK_DGRAM, to=address) as serving,
    ):
        for each in (asking, serving):
            each.settimeout(PASS_SECONDS)
        serving.bind((address, 53))
        asking.sendto(query(NAME, "AAAA" if ":" in address else "A"), (address, 53))
        asked, client = serving.recvfrom(512)
        serving.sendto(response := answer(asked, address), client)
        assert asking.recv(512) == response


def test_network_policy_judges_the_real_destination_also_of_established_egress_flows(scene, policies):
    scene.apply(floating_policy())
    held = scene.hold(pod=scene.web[0])
    policies.apply(text_of(pod_policy("web", ingress=[{}], egress=[rule(TARGET_PORT, toCIDR=cidrs(scene.partner))])))
    scene.expect(EGRESS_IPS)
    assert not any(each.works(0.3) for each in held)
    scene.expect_log(EGRESS_IPS)


@pytest.mark.parametrize("protocol", ["udp", "tcp"])
async def test_dns_lookup_and_connection_by_name_leave_with_the_egress_ip(scene, policies, protocol):
    scene.apply(floating_policy())
    policies.apply(text_of(BY_NAME))
    listener = scene.world.listen(53)
    scene.expect_dropped(scene.web[0])
    for pod in scene.web[:2]:
        for address in scene.partner.addresses:
            if protocol == "tcp":
                await look_up(pod, address, listener, address)
            else:
                look_up_by_udp(pod, scene.partner, address)
        scene.expect(EGRESS_IPS, pod)
    scene.expect_log(EGRESS_IPS)


def test_requests_through_envoy_leave_with_the_egress_ip_or_not_at_all(scene, policies):
    envoy_path()
    scene.apply(floating_policy())
    policies.apply(text_of(BY_PATH))
    with serving(scene.world, HTTP_PORT):
        for pod in scene.web[:2]:
            for address in scene.partner.addresses:
                assert_filtered(pod, address, HTTP_PORT)
        scene.services.store(floating_policy("absent"))
        scene.wait_for()
        for address in scene.partner.addresses:
            assert status(scene.web[0], address, port=HTTP_PORT, seconds=0.5) != 200
    scene.expect_log(EGRESS_IPS)
