"""Tests the lifecycle of connectivity-test probes: creation in their own namespaces, use and
cleanup.
"""

import asyncio
import os
import socket
from typing import Any, cast

import pytest

from cilia.contracts.agent import CreateEndpoint, EndpointReference
from cilia.contracts.messages import ProblemCode
from cilia.contracts.probes import Attempt, CloseProbes, OpenProbe, ProbeProtocol
from cilia.runtime.errors import Refused
from cilia.runtime.net.netns import netns_cookie
from laboratory.wait import wait_until
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.errors import PoolExhausted
from services.agent.core.endpoint.subsystem import EndpointSubsystem
from services.agent.features import connectivity_pods as probes
from services.agent.features.connectivity_pods import ProbePod, ProbeSubsystem

LOOPBACK = "127.0.0.1"


class Lifecycle:
    """Connects nothing, and keeps what was asked."""

    def __init__(self) -> None:
        self.netns: dict[str, int] = {}
        self.refuses = False
        self.during: Any = None

    async def create(self, request: CreateEndpoint) -> Any:
        if self.refuses:
            raise PoolExhausted((), 0)
        self.netns[request.name] = netns_cookie(request.netns)
        if self.during:
            await self.during()
        return type("Pod", (), {"ipv4": "10.0.0.2", "ipv6": "", "identity": 300})()

    async def delete(self, reference: EndpointReference) -> None:
        del self.netns[reference.name]


class Setting:
    def __init__(self, echo_port: int = 0) -> None:
        self.lifecycle = self
        self.links = self
        self.pods = Lifecycle()
        self.create, self.delete = self.pods.create, self.pods.delete
        self.subsystem = ProbeSubsystem(cast(Kernel, self), cast(EndpointSubsystem, self), echo_port=echo_port)

    async def run(self, function: Any) -> Any:
        return function()

    async def call(self, name: str, message: Any) -> Any:
        return await self.subsystem.calls()[name][1](message)

    async def refused(self, name: str, message: Any) -> ProblemCode:
        with pytest.raises(Refused) as caught:
            await self.call(name, message)
        return caught.value.problem.code


async def refuse_to_serve(_: ProbePod) -> None:
    raise PermissionError


def descriptors() -> int:
    return len(os.listdir("/proc/self/fd"))


async def test_connectivity_test_pod_has_own_netns_until_closed() -> None:
    setting, before = Setting(), descriptors()
    assert (await setting.call("probe-open", OpenProbe("t", "web"))).ipv4 == "10.0.0.2"
    assert setting.pods.netns["web"] != netns_cookie("/proc/thread-self/ns/net")
    assert await setting.refused("probe-open", OpenProbe("t", "web")) is ProblemCode.CONFLICT
    tried = await setting.call("probe-attempt", Attempt(ProbeProtocol.TCP, LOOPBACK, 80, "t/web"))
    assert not tried.reached, "its loopback device is down: this is not the host's"
    await setting.call("probe-close", CloseProbes("other"))
    assert setting.pods.netns
    await setting.call("probe-close", CloseProbes("t"))
    assert setting.pods.netns == {}
    assert descriptors() == before


async def test_failed_connectivity_test_pod_creation_leaks_no_resources() -> None:
    setting, before = Setting(), descriptors()
    setting.pods.refuses = True
    assert await setting.refused("probe-open", OpenProbe("t", "web")) is ProblemCode.EXHAUSTED
    assert await setting.refused("probe-open", OpenProbe("t", "Web")) is ProblemCode.INVALID
    assert descriptors() == before
    setting.pods.refuses = False
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ProbePod, "serve", refuse_to_serve)
        with pytest.raises(PermissionError):
            await setting.call("probe-open", OpenProbe("t", "web"))
    assert (setting.pods.netns, descriptors()) == ({}, before)
    await setting.call("probe-open", OpenProbe("t", "web"))
    setting.subsystem.close()
    assert descriptors() == before


async def test_connectivity_test_pod_closed_during_creation_is_removed_afterwards() -> None:
    setting, before = Setting(), descriptors()
    setting.pods.during = lambda: setting.call("probe-close", CloseProbes("t"))
    assert await setting.refused("probe-open", OpenProbe("t", "web")) is ProblemCode.CONFLICT
    assert setting.pods.netns == {}
    assert descriptors() == before


async def test_connectivity_probe_with_unknown_source_or_invalid_timeout_is_rejected() -> None:
    setting = Setting()
    attempt = Attempt(ProbeProtocol.ICMP, LOOPBACK, source="t/nobody")
    assert await setting.refused("probe-attempt", attempt) is ProblemCode.NOT_FOUND
    for seconds in (0, -1, 1e9):
        attempt = Attempt(ProbeProtocol.ICMP, LOOPBACK, seconds=seconds)
        assert await setting.refused("probe-attempt", attempt) is ProblemCode.INVALID
    assert (await setting.call("probe-attempt", Attempt(ProbeProtocol.ICMP, LOOPBACK))).reached


async def test_pods_of_killed_connectivity_test_are_removed(monkeypatch: pytest.MonkeyPatch) -> None:

    setting = Setting()
    await setting.call("probe-open", OpenProbe("t", "web"))
    monkeypatch.setattr(probes, "IDLE_SECONDS", 0.0)
    monkeypatch.setattr(probes, "POLL_SECONDS", 0.01)
    forgetting = asyncio.create_task(setting.subsystem.loops()["probes"]())
    await wait_until(lambda: not setting.pods.netns)
    forgetting.cancel()


async def test_node_echo_port_stays_open_until_last_connectivity_check_ends() -> None:
    with socket.create_server(("", 0)) as other_program:
        port = other_program.getsockname()[1]
        setting = Setting(port)
        assert (await setting.call("probe-open", OpenProbe("s", "a", node_listens=True))).node_echo_port == 0
        await setting.call("probe-close", CloseProbes("s"))
    assert (await setting.call("probe-open", OpenProbe("s", "a"))).node_echo_port == 0
    for namespace in "tu":
        probe = await setting.call("probe-open", OpenProbe(namespace, namespace, node_listens=True))
        assert probe.node_echo_port == port
    for namespace, listens in (("t", True), ("u", False)):
        await setting.call("probe-close", CloseProbes(namespace))
        assert (await setting.call("probe-attempt", Attempt(ProbeProtocol.TCP, LOOPBACK, port))).reached is listens
    setting.subsystem.close()


async def test_overlapping_close_requests_remove_each_connectivity_test_pod_once():
    setting = Setting()

    async def delete_slowly(reference):
        await asyncio.sleep(0)
        await setting.pods.delete(reference)

    setting.delete = delete_slowly
    for name in ("web", "db"):
        await setting.call("probe-open", OpenProbe("t", name))
    await asyncio.gather(*(setting.call("probe-close", CloseProbes("t")) for _ in range(2)))
    assert setting.pods.netns == {}
