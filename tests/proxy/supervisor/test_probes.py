"""Tests that a client's SYN is answered as its server would answer it."""

import socket
import subprocess

import pytest

from cilia.runtime.net.netns import inside
from tests.proxy.supervisor.node import FIRST, SERVER, ip, listener


@pytest.mark.parametrize("version", [4, 6])
def test_l7_proxy_accepts_connection_only_if_server_would(node, version):
    node.serve(listener("/a"))
    assert node.get("/a", FIRST, version) == 200
    with pytest.raises(ConnectionRefusedError):
        node.connect(FIRST, version, 81)

    with (
        inside(node.server_netns),
        socket.create_server(("::", 81), family=socket.AF_INET6, dualstack_ipv6=True) as late,
    ):
        node.connect(FIRST, version, 81)
        late.settimeout(0.2)
        with pytest.raises(TimeoutError):  # the application does not see the probe
            late.accept()
        assert not subprocess.check_output(["ss", "-Htn", "state", "syn-recv"])

    ip(node.netns, f"route replace blackhole {SERVER[version]}")
    with pytest.raises(TimeoutError):
        node.connect(FIRST, version, 82, seconds=0.5)

    ip(node.netns, "addr add 10.0.3.1 dev lo", "addr add fd00:3::1 dev lo", f"-{version} rule add iif lo table 9")
    ip(node.netns, f"route replace unreachable {SERVER[version]}")
    with pytest.raises(ConnectionRefusedError):
        node.connect(FIRST, version, 83)
