"""The connectivity test's evidence of encryption: flows and device counters."""

import asyncio

import pytest
from msgspec.structs import replace

from cilia.cli.commands.connectivity import describe_encryption
from cilia.cli.commands.connectivity.check import Result
from cilia.cli.commands.connectivity.encryption import watch_encryption
from cilia.cli.commands.connectivity.paths import WEB_PORT, Peer, ProbePath, Role
from cilia.contracts.flow_events import Flow, FlowBatch, FlowKind, FlowVerdict
from cilia.contracts.probes import Attempted
from tests.unit.cli.commands.fake_cluster import FakeBus, FakeSession
from tests.unit.cli.commands.samples import NODE1, NODE2, NODES, status
from tests.unit.cli.commands.test_encrypt import NODE, OFF, ON, STATUS, STUCK

CLIENT = Peer(Role.CLIENT, ("10.0.0.1",), NODE1, "test/client")
SERVERS = (Peer(Role.SERVER, ("10.0.0.2",), NODE1, "test/near"), Peer(Role.SERVER, ("10.0.1.2",), NODE2, "test/far"))
REACHED = Attempted(True, source_port=999)
RESULTS = [Result("", ProbePath(CLIENT, each, each.addresses[0], *WEB_PORT), True, outcome=REACHED) for each in SERVERS]
CLEAR = Flow(1, NODE2, FlowKind.TRACE, FlowVerdict.FORWARDED, "tcp", "10.0.0.1", "10.0.1.2", 999, 80)
ENCRYPTED = replace(CLEAR, encrypted=True)


def with_device(**fields):
    return status(NODE2, encryption=replace(NODE, devices=(replace(NODE.devices[0], **fields),)))


BUSY = with_device(sent_packets=50, received_packets=50)


async def judge(cluster):
    async with watch_encryption(FakeSession(FakeBus(cluster), cluster), "test", [*NODES.values()]) as check:
        return check and "\n".join(describe_encryption(await check.evaluate(RESULTS)))


@pytest.mark.parametrize(
    ("flows", "after", "text"),
    [
        ((ENCRYPTED, replace(CLEAR, source_port=1)), BUSY, "1 path between pods of different nodes: ok"),
        ((), BUSY, ": ok"),
        ((ENCRYPTED, CLEAR), BUSY, "node2 reports the flow as not encrypted"),
        ((ENCRYPTED,), with_device(sent_packets=50), "sent 47 and received 0 packets"),
        ((ENCRYPTED,), with_device(public_key="new"), "inconclusive"),
        ((), status(NODE2), "node2 has no WireGuard device"),
        ((), None, "failed to read the WireGuard counters of node2"),
    ],
)
def test_connectivity_test_requires_encryption_in_flows_and_device_counters(cluster, capsys, flows, after, text):
    cluster.answers[STATUS] = ON
    cluster.answers |= {"node.node1.status": [with_device(), BUSY], "node.node2.status": [with_device(), after]}
    cluster.published["cilia.v1.shop"] = [FlowBatch(NODE2, flows)]
    assert text in asyncio.run(judge(cluster))
    assert ("1 path had no flow event" in capsys.readouterr().err) == (not flows)


@pytest.mark.parametrize("answer", [OFF, None, STUCK])
def test_connectivity_test_skips_encryption_check_unless_encryption_is_on(cluster, capsys, answer):
    cluster.answers[STATUS] = answer
    assert asyncio.run(judge(cluster)) is None
    assert ("encryption is not tested" in capsys.readouterr().err) == (answer is STUCK)
