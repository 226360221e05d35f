"""Tests that a real kernel replies to the probes that the agent builds."""

import os
import subprocess
from pathlib import Path as FilePath

import uvloop

from cilia.runtime.net.netns import inside, new_netns
from services.agent.features.node_health.packets import Packet, Path
from services.agent.features.node_health.raw_sockets import find_silent

HOST = """
ip link set lo up
ip link add vx address 02:63:69:6c:69:61 up type vxlan id 1 dstport 8472 nolearning
ip addr add 192.0.2.1/32 dev vx
ip addr add 192.0.2.2/32 dev lo
sysctl -q net.ipv4.conf.all.accept_local=1 net.ipv4.conf.all.rp_filter=2
"""


def test_raw_probes_get_replies_only_on_paths_that_work():
    echo = Packet("192.0.2.2", "192.0.2.1")
    tunnelled, closed = (echo._replace(path=Path("127.0.0.1", "lo", port, "127.0.0.1")) for port in (8472, 8473))
    targets = {
        "echo": [echo],
        "echo in VXLAN": [tunnelled],
        "SYN in VXLAN": [tunnelled._replace(port=4240)],
        "second probe": [closed, echo],
        "closed port": [closed],
        "missing device": [echo._replace(path=Path(device="missing"))],
    }
    netns = new_netns()
    try:
        with inside(FilePath(f"/proc/self/fd/{netns}")):
            subprocess.run(["sh", "-ec", HOST], check=True)
            assert uvloop.run(find_silent(targets, 0.1)) == {"closed port", "missing device"}
    finally:
        os.close(netns)
