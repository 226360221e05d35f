"""XDP on a cluster of veths: nothing is lost by it, and TC takes over where it can't run."""

import socket
from collections.abc import Iterator
from contextlib import closing

import pytest

from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.underlay import Offload, set_offload
from cilia.runtime.net.netns import inside
from laboratory.balancing.clients import Flow, ask
from laboratory.balancing.site import Site
from laboratory.command_line import cilia
from laboratory.pool import Configuration
from laboratory.wait import block_until
from services.agent.core.balancer.frontends import Kind
from tests.cluster.balancing.flows import frames_of
from tests.cluster.balancing.test_matrix import forwarded_by_xdp

ALTERS_CLUSTER = True
PORT, TAG = "to-node1", bytes.fromhex("81000007")
CLUSTER_CONFIG = Configuration(
    nodes=2, external_host=True, agent_settings=(("balancer-xdp", "true"), ("drift-seconds", "0.2"))
)


@pytest.fixture
def flow(site: Site) -> Iterator[Flow]:
    """Datagrams, which nobody sends twice, from the world by node1 to node2."""
    targets = site.targets(site.expose(selector={"name": "web2"}), Kind.NODE_PORT)
    with closing(Flow(site.world, next(each for each in targets if each.protocol == "udp"))) as flow:
        yield flow


def test_xdp_passes_vlan_tagged_frames_unchanged(site: Site, flow: Flow) -> None:
    """The XDP program leaves VLAN-tagged frames unchanged."""
    hub = site.cluster.layout.hub
    with frames_of(hub, PORT) as frames:
        flow.ask(100)
    question = next(frame for frame in frames if frame.endswith(b"\n".rjust(100)))

    def arriving(frame: bytes) -> int:
        with (
            inside(netns_path(hub)),
            socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as wire,
            frames_of(site.node.network, "eth0") as seen,
        ):
            for _ in range(20):
                wire.sendto(frame, (PORT, 0))
            ask(site.world, flow.target)
        return seen.count(question)  # the kernel takes tags off for those who listen

    assert arriving(question) < 20
    assert arriving(question[:12] + TAG + question[12:]) == 20


def test_xdp_is_lossless_and_falls_back_to_tc_when_veth_peer_lacks_napi(site: Site, flow: Flow) -> None:
    """A veth peer without NAPI silently drops XDP frames, so the agent must fall back to tc."""
    enough = forwarded_by_xdp(site) + 10_000

    def forwarded_after_questions() -> int:
        assert {flow.ask().backend for _ in range(1000)} == {"shop/web2"}
        return forwarded_by_xdp(site)

    block_until(lambda: forwarded_after_questions() >= enough)
    with inside(netns_path(site.cluster.layout.hub)):
        set_offload(PORT, Offload.GRO, is_on=False)
    warning = "load balancing uses TC instead of XDP: eth0: its veth peer needs GRO"
    block_until(lambda: warning in cilia("--cluster", site.cluster.layout.name, "status").stdout)
    assert forwarded_by_xdp(site) == forwarded_after_questions()
