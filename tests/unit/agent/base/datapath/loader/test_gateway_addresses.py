"""The gateway addresses of a device, in a network namespace of the test's own."""

import subprocess
import sys

PROGRAM = """
import os
from services.agent.base.datapath.loader.devices import set_gateways
for gateways in (["10.0.0.1", "fd00::1"], ["10.9.0.1", "fd09::1"], ["10.9.0.1"]):
    set_gateways(1, gateways)
os.system("ip -brief address show lo")
"""


def test_new_gateway_address_replaces_old_one_of_same_ip_family() -> None:
    shown = subprocess.check_output(["unshare", "--net", sys.executable, "-c", PROGRAM], text=True)
    assert shown.split()[2:] == ["10.9.0.1/32", "fd09::1/128"]
