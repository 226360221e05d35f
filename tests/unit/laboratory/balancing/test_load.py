"""Tests that the load generator detects each kind of failure."""

import subprocess
from operator import truediv

import pytest

from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.machine import Machine
from laboratory.balancing.backends import Backends
from laboratory.balancing.clients import ClientPath, Target
from laboratory.balancing.load import Load, repeating, under_load
from laboratory.balancing.manifests import TARGET_PORT
from laboratory.wait import block_until

LOSE_ONE_SYN = """table ip lossy { chain input {
type filter hook input priority 0; ip daddr 127.0.0.9 tcp flags == syn numgen inc mod 2 0 drop; }; }"""


def test_load_generator_counts_every_flow_at_client_and_server(machine: Machine, backends: Backends) -> None:
    with under_load([ClientPath(machine, Target("::1", TARGET_PORT, "udp"))]) as load:
        load.wait_for_more(5)
    assert load.made == load.answered["alone"] == backends.heard(machine) > 5


def test_load_generator_counts_refused_connection_as_failure(machine: Machine) -> None:
    nowhere = ClientPath(machine, Target("::1", 9))
    with pytest.raises(AssertionError, match=r"alone to \[::1\]:9/tcp: .*refused"), under_load([nowhere]) as load:
        load.wait_for_more(0)


@pytest.mark.usefixtures("backends")
def test_load_generator_counts_retransmitted_syn_as_failure(machine: Machine) -> None:
    subprocess.run(["nsenter", f"--net={netns_path(machine.network)}", "nft", LOSE_ONE_SYN], check=True)
    load = Load([ClientPath(machine, Target("127.0.0.9", TARGET_PORT))])
    load.make_flow()
    assert load.answered == {"alone": 1}
    assert load.failures == ["0, alone to [127.0.0.9]:8080/tcp: its SYN was sent again"]


def test_load_generator_thread_exception_is_raised_on_exit() -> None:
    with pytest.raises(ZeroDivisionError), repeating(lambda: truediv(1, 0), 0) as running:
        block_until(running.done)
