"""Fixtures that load the host firewall once, and give each test a version that denies all."""

import os
import secrets
import shutil
from contextlib import ExitStack

import pytest

from cilia.kernel.datapath.features import BPFFS, ensure_bpffs
from laboratory.datapath.rig import W6, W
from tests.bpf.host.machine import HOST, HOST6, Machine


@pytest.fixture(scope="package")
def loaded_machine():
    ensure_bpffs()
    pins = BPFFS / f"cilia-test-{os.getpid()}-{secrets.token_hex(4)}"
    pins.mkdir()
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, pins)
        yield Machine(stack, pins)


@pytest.fixture
def machine(loaded_machine, one_cpu):
    loaded_machine.reset()
    return loaded_machine


@pytest.fixture(params=[(HOST, W), (HOST6, W6)], ids=["IPv4", "IPv6"])
def ends(request):
    """The host and a peer in the world."""
    return request.param
