"""Links of busy pods: who gets one, and that it is never a way past the programs in force."""

import asyncio
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from cilia.datapath.features import has_tcx
from cilia.datapath.links import Link
from cilia.datapath.programs import Program
from laboratory.wait import wait_until, wait_while
from services.agent.loader.attachments import attached_program, promoted_points
from tests.cluster.agent.node import Node, command, until
from tests.cluster.agent.owners import ALLOW_ALL
from tests.cluster.agent.test_agent import answered, ping, programs_of
from tests.cluster.agent.test_drift import reaches, told, two_pods, unreachable

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(not has_tcx(), reason="TCX came with Linux 6.6")]


class Pods(NamedTuple):
    """Two pods that have been busy, and one that has not."""

    web: dict[str, Any]
    db: dict[str, Any]
    idle: dict[str, Any]


def links(node: Node) -> dict[int, int]:
    """Return the programs of pods' links, by their devices."""
    return {point.ifindex: attached_program(node.pins, point) for point in promoted_points(node.pins)}


def pin_of(node: Node, pod: dict[str, Any]) -> Path:
    return node.pins / f"link_from_pod_{pod['ifindex']}"


def in_force(node: Node, *pods: dict[str, Any]) -> dict[int, int]:
    """Return what the links of these pods have to hold: the program of their block."""
    return {pod["ifindex"]: programs_of(node)[0] for pod in pods}


@pytest.fixture
async def pods(node: Node) -> Pods:
    made = Pods(*await two_pods(node), await node.add_pod("idle"))
    with ping(made.web, made.db, "-f") as flood:
        try:
            await wait_until(lambda: len(links(node)) >= 2, seconds=60)
        finally:
            flood.kill()
    return made


async def test_busy_pods_get_links_that_enforce_policy_and_go_with_them(node: Node, pods: Pods) -> None:
    assert links(node) == in_force(node, pods.web, pods.db)
    node.owners.resolve(pods.db["identity"], {})
    await until(lambda: unreachable(pods.web, pods.db))
    node.owners.resolve(pods.db["identity"], ALLOW_ALL)
    await until(reaches(pods.web, pods.db))
    await node.call("endpoint-delete", namespace="default", name="web")
    await wait_while(pin_of(node, pods.web).exists)
    assert links(node) == in_force(node, pods.db)


async def test_the_next_agent_gives_links_its_own_program_and_no_packet_is_lost(node: Node, pods: Pods) -> None:
    """It has tables of another size, which the former program doesn't know; and one pod is gone."""
    former, process = in_force(node, pods.web), ping(pods.idle, pods.web, "-c1", "-W1")
    assert await asyncio.to_thread(answered, process) == 1
    node.kill()
    command(f"ip link del {pods.db['host_interface']}")
    process = ping(pods.web, pods.idle, "-c300", "-i0.01", "-W1")
    await node.start(**{"maps-conntrack": 8192})
    assert links(node) == in_force(node, pods.web) != former
    assert await asyncio.to_thread(answered, process) == 300


async def test_a_link_with_another_program_is_repaired_and_a_lost_one_is_no_gap(node: Node, pods: Pods) -> None:
    async with told(node, "programs") as heard:
        with (
            Program.open_by_id(programs_of(node)[1], "other") as other,
            Link.open_pinned(pin_of(node, pods.web)) as link,
        ):
            link.update(other)
    assert heard[0].found[0].startswith(f"from_pod at device {pods.web['ifindex']} was program")
    assert links(node) == in_force(node, pods.web, pods.db)
    node.owners.resolve(pods.db["identity"], {})
    await until(lambda: unreachable(pods.web, pods.db))
    with Link.open_pinned(pin_of(node, pods.web)) as link:
        link.detach()
    assert await unreachable(pods.web, pods.db)
    node.owners.resolve(pods.db["identity"], ALLOW_ALL)
    await until(reaches(pods.web, pods.db))
