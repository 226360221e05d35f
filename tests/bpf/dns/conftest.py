"""Fixtures that load the data plane once and give each DNS test a fresh setup."""

import pytest

from laboratory.datapath.rig import node
from laboratory.dns.scene import open_scene
from laboratory.service_maps import set_services


@pytest.fixture(scope="package")
def observing():
    with node(variables={"observes_dns": True}) as made:
        yield made


@pytest.fixture(params=["IPv4", "IPv6"])
def scene(observing, request):
    set_services(observing.objects)
    with open_scene(observing, request.param == "IPv6") as opened:
        yield opened
