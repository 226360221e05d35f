"""Fixtures that load the data plane once, and start the agent's subsystem for each test."""

import pytest

from cilia.abi import maps
from cilia.contracts.tables import PolicyKey
from laboratory.datapath import rig
from laboratory.dns.scene import ALLOW, open_scene, plain
from laboratory.service_maps import set_services
from services.agent.features.egress.source import failover
from tests.bpf.egress_source.site import Site, open_network


@pytest.fixture(scope="package")
def network():
    with open_network() as made:
        yield made


@pytest.fixture(params=["IPv4", "IPv6"])
def scene(network, request):
    set_services(network.node.objects)
    with open_scene(network.node, request.param == "IPv6") as opened:
        for pod in (rig.A, rig.B):
            opened.enforce(plain(ALLOW), {PolicyKey(False, 0, 0, 0, 0): ALLOW}, pod=pod)
        yield opened


@pytest.fixture
async def site(network, scene, monkeypatch):
    monkeypatch.setattr(failover, "PROBE_SECONDS", 0.005)
    for layout in (maps.EGRESS_RULES, maps.EGRESS_PATHS):
        with network.node.objects.map(layout) as table:
            rig.empty(table)
    made = Site(network, scene)
    made.start()
    yield made
    await made.stop()
