"""Fixtures that load two gateways once, and give each test empty maps."""

import os
import secrets
import shutil
from contextlib import ExitStack

import pytest

from cilia.kernel.datapath.features import BPFFS, ensure_bpffs
from laboratory.datapath.rig import R6, W6, R, W
from tests.bpf.egress_nat.network import NODES, Gateway, World


@pytest.fixture(scope="package")
def loaded_gateways():
    ensure_bpffs()
    pins = BPFFS / f"cilia-test-{os.getpid()}-{secrets.token_hex(4)}"
    pins.mkdir()
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, pins)
        world = World(stack)
        yield [Gateway(stack, world, node, pins / node.name) for node in NODES]


@pytest.fixture
def gateway(loaded_gateways, one_cpu):
    """The first gateway. On one CPU, it handles frames in the order in which they were sent."""
    for each in loaded_gateways:
        each.reset()
    return loaded_gateways[0]


@pytest.fixture
def standby(gateway, loaded_gateways):
    return loaded_gateways[1]


@pytest.fixture
def private_gateway(pins, one_cpu):
    """A gateway whose programs and devices the test may change."""
    with ExitStack() as stack:
        made = Gateway(stack, World(stack), NODES[0], pins)
        made.reset()
        yield made


@pytest.fixture(params=[(R, W), (R6, W6)], ids=["IPv4", "IPv6"])
def ends(request):
    """A pod of another node, and a server."""
    return request.param
