"""``cilia encrypt`` against ipam's real leader, on a fake bus and in virtual time."""

from contextlib import asynccontextmanager

import pytest

from cilia.client.session import Session
from cilia.contracts.encryption import Phase
from tests.unit.cli.commands.fake_cluster import replace_open_session
from tests.unit.ipam.encryption.rig import running


@pytest.fixture
def run(cluster, monkeypatch):
    def run_from(phase, line, *, has_wireguard=True):
        @asynccontextmanager
        async def open_session(_):
            async with running() as rig:
                await rig.agent(1)
                (await rig.agent(2)).has_wireguard = has_wireguard
                await rig.change(phase)
                yield Session(rig.broker.bus(), "test")

        replace_open_session(monkeypatch, open_session)
        return cluster.run("encrypt", *line.split())

    return run_from


@pytest.mark.parametrize(
    ("phase", "line", "result"),
    [
        (Phase.OFF, "enable --nodes", "encryption is on for pod and node-to-node traffic"),
        (Phase.NODES_STRICT, "enable", "encryption is on for pod traffic"),
        (Phase.STRICT, "rotate", "keys rotated; encryption is on for pod traffic"),
        (Phase.STRICT, "disable --force", "encryption is off"),
    ],
)
def test_encrypt_command_waits_until_ipam_leader_finishes_the_change(run, phase, line, result):
    done = run(phase, line)
    assert (done.code, done.out) == (0, f"{result}\n"), done.err


def test_node_blocking_encryption_change_can_be_skipped(run):
    late = run(Phase.OFF, "enable --timeout 10", has_wireguard=False)
    assert (late.code, "Waiting for n2 (" in late.err, "lacks WireGuard" in late.err) == (3, True, True)
    assert run(Phase.STRICT, "skip n9", has_wireguard=False).code == 2
    assert run(Phase.STRICT, "skip n2", has_wireguard=False).out == "encryption is on for pod traffic\n"
