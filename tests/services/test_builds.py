"""Tests that ``cilia version`` receives the build versions of agents and replicas over
real NATS.
"""

from cilia.bus.rpc.reports import BUILD
from cilia.cli.commands.admin.running_builds import request_builds
from cilia.client.session import Session
from cilia.contracts.builds import Build, BuildGroup
from cilia.contracts.ipam import Heartbeat
from cilia.contracts.messages import Empty
from laboratory.programs.services import Harness
from laboratory.requests import ask, register


async def test_ipam_reports_build_versions_of_itself_and_all_agents(stage: Harness) -> None:
    new = Build("0.2.0", "1234abcd")
    async with stage.inside("ipam", "a"):
        for name, builds in (("n1", (Build(), new)), ("n2", (new, Build()))):
            node = await register(stage.bus, name)
            for build in builds:
                await ask(stage.bus, "ipam", "heartbeat", Heartbeat(node.node.name, node.incarnation, build), Empty)
        found = await request_builds(Session(stage.bus, "test"))
    assert found.components == {
        "agent": (BuildGroup(Build(), 1, ("n2",)), BuildGroup(new, 1, ("n1",))),
        "ipam": (BuildGroup(BUILD, 1, ("a",)),),
    }
    assert any("policy" in problem for problem in found.problems)
    assert not any("mesh" in problem for problem in found.problems)
