"""Backends and their clients, on a loopback device."""

import socket
from contextlib import closing

import pytest

from cilia.cli.localcluster.machine import Machine
from laboratory.balancing.backends import Backends
from laboratory.balancing.clients import REFUSED, SILENT, Flow, Target, ask, outcome
from laboratory.balancing.manifests import PROTOCOLS, TARGET_PORT

TARGETS = [Target(address, TARGET_PORT, protocol) for address in ("127.0.0.2", "::1") for protocol in PROTOCOLS]
pytestmark = pytest.mark.usefixtures("backends")


@pytest.mark.parametrize("target", TARGETS, ids=str)
def test_fake_backend_replies_with_its_name_and_client_address(machine: Machine, target: Target) -> None:
    with closing(Flow(machine, target, source_port=5000)) as flow:
        assert flow.ask() == flow.ask(20_000) == ("alone", machine.addresses[target.is_ipv6], 5000)


def test_fake_backend_accepts_request_split_over_tcp_segments(machine: Machine) -> None:
    assert ask(machine, TARGETS[0], size=2_000_000).backend == "alone"


def test_stopped_fake_backend_closes_and_refuses_connections(machine: Machine, backends: Backends) -> None:
    with closing(Flow(machine, TARGETS[0])) as flow:
        flow.ask()
        backends.stop(machine)
        with pytest.raises(ConnectionError):
            flow.ask()
    assert {outcome(machine, target) for target in TARGETS} == {REFUSED}
    backends.serve(machine)
    assert {outcome(machine, target) for target in TARGETS} == {"alone"}


def test_backend_probe_distinguishes_timeout_from_connection_refused(machine: Machine) -> None:
    with machine.listen(9, socket.SOCK_DGRAM):
        assert outcome(machine, Target("::1", 9, "udp"), seconds=0.01) == SILENT
