"""Partners behind a VPN that ends on the gateway."""

from contextlib import ExitStack, closing

import pytest

from cilia.abi.enums import DeviceRole
from laboratory.balancing.clients import REFUSED, SILENCE_SECONDS, ClientPath, Flow, outcome
from laboratory.egress.manifests import egress_policy, on_nodes
from laboratory.traffic.attempts import reaches_icmp
from tests.cluster.egress import BASE
from tests.cluster.egress.scene import source_of, targets
from tests.cluster.hosts.layouts import (
    add_addresses,
    new_machine,
    run,
    tun_link,
    wait_for_removed_devices,
    wait_for_role,
)

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]
CLUSTER_CONFIG = BASE
VPN_IPS = ("10.99.0.1", "fd00:99::1")
BULK_BYTES = 200_000


def require_ipsec(scene, host, sources, destinations):
    """Add outbound policies as strongSwan does. They have no keys, so nothing may leave."""
    template = f"tmpl src {host.ipv4} dst {scene.world.ipv4} proto esp mode tunnel"
    pairs = zip(sources, destinations, strict=True)
    run(host, *(f"xfrm policy add src {source} dst {destination} dir out {template}" for source, destination in pairs))


def test_gateway_sends_no_clear_text_that_its_ipsec_policies_cover(scene):
    gateway, other = scene.hosts["node2"], scene.add_server()
    scene.undo.callback(run, gateway, "xfrm policy flush")
    require_ipsec(scene, gateway, VPN_IPS, scene.partner.addresses)
    scene.apply(egress_policy("node2"), gateways=["node2"])
    scene.expect(gateway.addresses, scene.client)
    flows = [scene.undo.enter_context(closing(Flow(scene.client, each))) for each in targets(scene.partner, ["udp"])]
    assert tuple(flow.ask().source for flow in flows) == gateway.addresses

    def expect_silence():
        heard = scene.backends.heard(scene.world)
        for flow in flows:
            flow.socket.settimeout(SILENCE_SECONDS)
            with pytest.raises(TimeoutError):
                flow.ask()
        assert scene.backends.heard(scene.world) == heard

    require_ipsec(scene, gateway, gateway.addresses, scene.partner.addresses)
    cause = f"an IPsec policy covers packets from {gateway.ipv4} to {scene.partner.ipv4}/32"
    scene.wait_for_output("egress list", "failed", cause)
    scene.wait_for_output("status", "has no gateway that works", cause)
    expect_silence()
    scene.expect_dropped(scene.client)

    # Open flows keep their gateway, although the policy no longer has their destination.
    elsewhere = [f"{other.ipv4}/32", f"{other.ipv6}/128"]
    scene.services.store(egress_policy("node2", destinationCIDRs=elsewhere))
    scene.wait_for("node2")
    scene.expect(gateway.addresses, scene.client, server=other)
    expect_silence()


@pytest.fixture
def partner(scene):
    """A server without devices."""
    with ExitStack() as undo:
        yield new_machine(scene, undo, "partner", "10.99.0.2", "fd00:99::2")


async def test_partner_is_reached_through_a_device_without_ethernet_header(scene, partner):
    gateway = scene.hosts["node2"]
    # The removal of tun0 reloads the programs, which delays the deletion of the policy.
    scene.undo.callback(wait_for_removed_devices, scene.cluster, gateway)
    tun_link(scene.undo, gateway, partner)
    run(gateway, "link set tun0 mtu 1300")  # the partner's stays larger, and so does its TCP MSS
    add_addresses(gateway, "tun0", f"{VPN_IPS[0]}/24", f"{VPN_IPS[1]}/64")
    add_addresses(partner, "tun0", f"{partner.ipv4}/24", f"{partner.ipv6}/64")
    run(partner, "route add 0.0.0.0/0 dev tun0", "route add ::/0 dev tun0")
    wait_for_role(scene.cluster, gateway, "tun0", DeviceRole.UPLINK)
    pods = scene.web[:2]  # on another node, and on the gateway

    scene.apply(egress_policy(egressGateway=on_nodes("node2", interface="tun0")), gateways=["node2"])
    scene.expect(VPN_IPS, *pods, server=partner)
    for pod in pods:
        for target in targets(partner, ["tcp"]):
            assert source_of(ClientPath(pod, target), size=BULK_BYTES) in VPN_IPS, (pod.name, target)
        for target in targets(partner, ["udp"]):
            assert await reaches_icmp(pod, target.address, seconds=5)
            assert outcome(pod, target._replace(port=1)) == REFUSED

    # The replies for these clients pass the gateway's program first, and are not its own.
    desk = scene.cluster.pod("node2", "office", "desk", {"app": "desk"})
    scene.expect(VPN_IPS, gateway, desk, server=partner)

    scene.apply(egress_policy("node2", addresses=VPN_IPS), gateways=["node2"])
    scene.expect(VPN_IPS, *pods, server=partner)
    scene.apply(egress_policy("node2"), gateways=["node2"])  # only the route names the device
    scene.expect(gateway.addresses, *pods, server=partner)
