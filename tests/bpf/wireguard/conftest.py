"""Two namespaces on one link, once for each WireGuard implementation that this machine has."""

import shutil

import pytest

from cilia.netlink.generic import kernel_has_wireguard
from tests.bpf.wireguard.hosts import linked_hosts


@pytest.fixture(params=["kernel", "userspace"])
def hosts(request, tmp_path):
    if request.param == "kernel" and not kernel_has_wireguard():
        pytest.skip("this kernel has no WireGuard; `make kernels` runs the test")
    program = "" if request.param == "kernel" else shutil.which("wireguard-go") or "wireguard-go"
    with linked_hosts(program, tmp_path / ("long" * 30)) as pair:
        yield pair
