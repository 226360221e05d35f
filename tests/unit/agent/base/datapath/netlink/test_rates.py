"""Tests the netlink requests that set a device's rate limit."""

import json
import subprocess

import pytest

from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.namespaces import create_namespace, delete_namespace
from cilia.runtime.net.netns import inside
from cilia.runtime.netlink.rtnetlink import RtNetlink
from services.agent.base.datapath.netlink.rates import limit_rate
from services.agent.core.api.validation import MAX_RATE, MIN_RATE

NAME = "cilia-test-rates"


@pytest.mark.parametrize("rate", [MIN_RATE, 20_000_000, MAX_RATE])
def test_rate_limit_installs_tbf_qdisc(rate: int) -> None:
    create_namespace(NAME)
    try:
        with inside(netns_path(NAME)), RtNetlink() as netlink:
            netlink.call(*limit_rate(1, rate))
            shown = subprocess.run(["tc", "-j", "qdisc", "show", "dev", "lo"], capture_output=True, check=True)
        (queue,) = json.loads(shown.stdout)
        assert (queue["kind"], queue["options"]["rate"] * 8) == ("tbf", rate)
        assert queue["options"]["burst"] >= 1500
    finally:
        delete_namespace(NAME)
