"""Two namespaces on one link, once for each WireGuard implementation that this machine has."""

import shutil

import pytest

from cilia.runtime.netlink.generic import kernel_has_wireguard
from laboratory.datapath.wireguard import linked_hosts


@pytest.fixture(scope="module", params=["kernel", "userspace"])
def program(request):
    """The path of wireguard-go, or an empty string for the kernel."""
    if request.param == "kernel" and not kernel_has_wireguard():
        pytest.skip("this kernel has no WireGuard; `make kernels` runs the test")
    return "" if request.param == "kernel" else shutil.which("wireguard-go") or "wireguard-go"


@pytest.fixture
def hosts(program, tmp_path):
    with linked_hosts(program, tmp_path / ("long" * 30)) as pair:
        yield pair
