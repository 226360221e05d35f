"""``cilia apply``, ``get`` and ``delete`` with mixed kinds, against real components."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial

import pytest

from cilia.contracts.inspection import InspectPolicies, PolicyStates
from cilia.contracts.loadbalancer import GetObjects, ObjectsGot
from cilia.contracts.messages import Empty
from cilia.contracts.replicas import ReplicaStatus
from laboratory import command_line
from laboratory.programs.services import Harness
from laboratory.requests import ask
from laboratory.wait import wait_until
from tests.unit.cli.commands.test_objects import KEYS, MIXED

Cilia = Callable[..., Awaitable[str]]


@pytest.fixture
async def cilia(stage: Harness, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Cilia]:
    """Run the command line; return stdout, or stderr if it is expected to fail."""

    async def run(words: str, text: str = "", code: int = 0) -> str:
        target = ("--nats", stage.nats.url, "--cluster", stage.cluster)
        done = await asyncio.to_thread(command_line.cilia, *target, *words.split(), text=text)
        assert done.returncode == code, done.stderr
        return str(done.stderr if code else done.stdout)

    async def is_leading(component: str) -> bool:
        return (await ask(stage.bus, component, "status", Empty(), ReplicaStatus)).leading

    monkeypatch.setattr("services.loadbalancer.requests.PAGE_BYTES", 1)
    async with stage.inside("ipam"), stage.inside("identity"), stage.inside("policy"), stage.inside("loadbalancer"):
        await ask(stage.bus, "loadbalancer", "get", GetObjects(), ObjectsGot)
        await ask(stage.bus, "policy", "states", InspectPolicies(()), PolicyStates)
        for component in ("ipam", "identity", "policy", "loadbalancer"):  # until then, a first Gateway is refused
            await wait_until(partial(is_leading, component))
        yield run


async def test_cli_applies_lists_and_deletes_objects_of_mixed_kinds(cilia: Cilia) -> None:
    assert "created   CiliumLoadBalancerIPPool/public\n" in await cilia("apply -f - --wait", MIXED)
    assert (await cilia("get all -o name")).split() == sorted(KEYS)
    again = json.loads(await cilia("apply -f - -o json", await cilia("get -f - -o yaml", MIXED)))
    assert {each["key"]: each["action"] for each in again["changes"]} == dict.fromkeys(KEYS, "unchanged")
    assert "203.0.113.16/28" in await cilia("get CiliumLoadBalancerIPPool/public")
    assert "198.51.100.0/24" in await cilia("get CiliumCIDRGroup/partners")
    assert await cilia("delete endpointslice web-1 -n shop") == "deleted   EndpointSlice/shop/web-1\n"
    assert "EndpointSlice/shop/web-1: not found" in await cilia("delete -f -", MIXED, code=2)
    await cilia("delete -f - --ignore-not-found --dry-run", MIXED)
    assert "IPPool/gone is not stored" in await cilia("service delete --pool gone", code=2)
    everything = await cilia("get all -o name")
    assert sorted((await cilia(f"delete {everything} --dry-run -o name")).split()) == everything.split()
    assert len((await cilia("delete -f - --ignore-not-found --wait -o name", MIXED)).split()) == len(KEYS) - 1
    assert await cilia("get all") == ""


async def test_cilia_apply_stores_no_policy_on_dry_run_or_if_a_service_is_rejected(cilia: Cilia) -> None:
    assert "+++ CiliumLoadBalancerIPPool/public" in await cilia("apply -f - --dry-run", MIXED)
    assert "192.0.2.99" in await cilia("apply -f -", MIXED.replace("type:", "clusterIP: 192.0.2.99, type:"), code=2)
    assert await cilia("get all") == ""
