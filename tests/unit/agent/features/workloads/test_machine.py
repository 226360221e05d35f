"""Tests which data of its Kubernetes Node an agent waits for and registers with."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from cilia.contracts.ipam import RegisterNode
from cilia.contracts.workloads import Machine
from cilia.runtime.configuration.config import load
from cilia.runtime.errors import BadConfig
from services.agent.base.config import Config
from services.agent.base.errors import AddressTaken, PoolExhausted
from services.agent.core.node.pool import SPARE_SECONDS, AddressRequest
from services.agent.features.workloads.desired import node_info_of
from services.agent.features.workloads.machine import MACHINE_FILE, LocalKubernetesNode
from services.agent.features.workloads.settings import KubernetesConfig
from tests.fakes.clock import in_fake_time
from tests.unit.agent.core.node.test_membership import N1
from tests.unit.agent.core.node.test_registration import Setting, at_once
from tests.unit.agent.loops import running

ZONE = "topology.kubernetes.io/zone"
CIDR = "10.1.0.0/28"


def machine(zone: str = "a", *cidrs: str, name: str = "n1") -> Machine:
    labels = ("kubernetes.io/hostname", name), ("node-role.kubernetes.io/edge", ""), (ZONE, zone)
    return Machine(labels, cidrs or (CIDR,))


def config_with(**settings: Any) -> Config:
    return Config(
        **{"node": N1, "ipv4": "192.0.2.1", "kubernetes": KubernetesConfig(enabled=True, pod_cidrs=True), **settings}
    )


class Agent(Setting):
    """A node that registers as Kubernetes says."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.zones: list[str] = []
        self.machine = LocalKubernetesNode(
            config_with(state_directory=str(directory)), self.registration, self.zones.append, at_once
        )

    def registrations(self) -> list[RegisterNode]:
        return [message for call, message in self.bus.asked if call == "ipam.register"]


def test_node_labels_are_limited_to_zone_and_role_unless_configured() -> None:
    one, other = (node_info_of(machine(name=name), config_with()) for name in ("n1", "n2"))
    assert one.labels == other.labels == ("node-role.kubernetes.io/edge=", f"{ZONE}=a")
    wanting = config_with(kubernetes=KubernetesConfig(enabled=True, node_labels=("*/hostname",)), labels=(f"{ZONE}=b",))
    assert node_info_of(machine(), wanting) == (("kubernetes.io/hostname=n1", f"{ZONE}=b"), "b", ())


def test_node_uses_only_kubernetes_pod_cidrs_of_its_enabled_ip_families() -> None:
    dual = machine("a", "fd00:0::/64", CIDR)
    assert node_info_of(dual, config_with()).assigned == (CIDR,)
    assert node_info_of(dual, config_with(pool6="six")).assigned == (CIDR, "fd00::/64")
    with pytest.raises(ValueError, match="no IPv6 podCIDR"):
        node_info_of(machine(), config_with(pool6="six"))


def test_kubernetes_node_name_is_accepted_and_normalised() -> None:
    flags = ["--node", "ip-10-0-0-1.ec2.internal", "--ipv4", "192.0.2.1"]
    assert load(Config, flags, {"CILIA_KUBERNETES_ENABLED": "true"}).node == "ip-10-0-0-1-ec2-internal"
    with pytest.raises(BadConfig, match=r"ec2\.internal"):
        load(Config, flags, {})


@pytest.mark.parametrize(
    ("flags", "field"),
    [
        ("--kubernetes-pod-cidrs true", "kubernetes.pod_cidrs"),
        ("--kubernetes-wait-seconds 0", "kubernetes.wait_seconds"),
        ("--kubernetes-enabled true --cni-hooks /hooks.d", "cni.hooks"),
        ("--kubernetes-enabled true --node A.b", "node"),
    ],
)
def test_invalid_agent_kubernetes_setting_error_names_the_field(flags: str, field: str) -> None:
    with pytest.raises(BadConfig) as caught:
        load(Config, ["--node", "n1", "--ipv4", "192.0.2.1", *flags.split()], {})
    assert caught.value.field == field


@in_fake_time
async def test_new_agent_reports_that_it_waits_for_kubernetes_node_and_pod_cidr(tmp_path: Path) -> None:
    agent = Agent(tmp_path)
    async with running(agent.registration.run):
        await asyncio.sleep(60)
        assert "has not published Node 'node1'" in agent.registration.last_error
        await agent.machine.apply_and_save(Machine())
        await asyncio.sleep(60)
        assert "no IPv4 podCIDR" in agent.registration.last_error
        assert agent.bus.asked == []
        await agent.machine.apply_and_save(machine())
        await agent.registration.incarnation()
    assert [(each.labels[-1], each.assigned) for each in agent.registrations()] == [(f"{ZONE}=a", (CIDR,))]
    assert (agent.registration.last_error, agent.machine.last_error, agent.zones) == ("", "", ["a"])


@in_fake_time
async def test_only_relevant_kubernetes_node_changes_trigger_reregistration(tmp_path: Path) -> None:
    agent = Agent(tmp_path)
    async with running(agent.registration.run):
        for each in (machine(), machine(name="renamed"), machine("b"), Machine(pod_cidrs=("nonsense",))):
            await agent.machine.apply_and_save(each)
            await asyncio.sleep(1)
    assert [each.labels[-1] for each in agent.registrations()] == [f"{ZONE}=a", f"{ZONE}=b"]
    assert agent.registration.is_registered
    assert "nonsense" in agent.machine.last_error
    again = Agent(tmp_path)
    async with running(again.registration.run):
        await again.registration.incarnation()
    assert [(each.labels[-1], each.assigned) for each in again.registrations()] == [(f"{ZONE}=b", (CIDR,))]
    assert again.zones == ["b"]


@in_fake_time
async def test_kubernetes_node_change_during_registration_is_also_registered(tmp_path: Path) -> None:
    agent = Agent(tmp_path)
    await agent.machine.apply_and_save(machine())
    answer = agent.bus.answers["ipam.register"]

    def changing(request: RegisterNode) -> Any:
        agent.registration.describe(("late=1",), (CIDR,))
        return answer(request)

    agent.bus.answers["ipam.register"] = changing
    async with running(agent.registration.run):
        await asyncio.sleep(1)
    assert agent.registrations()[-1].labels == ("late=1",)


@in_fake_time
async def test_corrupt_or_unwritable_node_state_file_does_not_stop_agent(tmp_path: Path) -> None:
    (tmp_path / MACHINE_FILE).write_bytes(b"[\xff")
    agent = Agent(tmp_path)
    assert "has not published" in agent.registration.last_error
    (tmp_path / MACHINE_FILE).mkdir()
    await agent.machine.apply_and_save(machine())
    assert agent.zones == ["a"]


@in_fake_time
async def test_kubernetes_pod_cidrs_are_never_extended_or_released(tmp_path: Path) -> None:
    agent = Agent(tmp_path)
    registration = agent.registration
    await agent.machine.apply_and_save(machine())
    async with running(registration.run, registration.request_blocks, registration.return_blocks):
        await registration.incarnation()
        for _ in range(agent.pool.free(4)):
            await registration.addresses()
        with pytest.raises(PoolExhausted, match="podCIDRs"):
            await registration.addresses()
        with pytest.raises(AddressTaken, match="podCIDRs"):
            await registration.addresses(AddressRequest(fixed={4: "10.2.0.5"}))
        await asyncio.sleep(2 * SPARE_SECONDS)
    assert set(agent.bus.calls()) == {"ipam.register", "ipam.heartbeat"}
