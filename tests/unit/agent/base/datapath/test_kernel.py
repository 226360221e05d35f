"""Tests how the agent acquires and releases kernel resources, and reports kernel errors
at startup.
"""

from typing import Any, cast

import pytest

from cilia.contracts.ids import NodeName
from cilia.kernel.datapath.errors import DatapathError
from services.agent.base.config import Config
from services.agent.base.datapath import kernel as module
from services.agent.base.datapath.kernel import open_kernel
from services.agent.base.datapath.loader.devices import NodeDevices
from services.agent.base.errors import CannotStart, LinkFailed

DEVICES = NodeDevices(host=2, net=3, vxlan=4, uplinks=(5,), mtu_bytes=1450)


class FakeObjects:
    def __init__(self) -> None:
        self.closed: list[str] = []

    def per_cpu_map(self, _layout: object) -> Any:
        return self

    def close(self) -> None:
        self.closed.append("closed")


class Setting:
    """Calls that opening the kernel makes, with failures to order."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.objects = FakeObjects()
        self.asked: dict[str, Any] = {}
        self.devices_error: Exception | None = None
        self.install_error: Exception | None = None
        self.repaired: list[dict[int, str]] = []
        self.settled: list[Any] = []
        self.companions = ()
        monkeypatch.setattr(module, "drop_stale_links", lambda _pins: None)
        monkeypatch.setattr(module, "ensure_devices", self._ensure_devices)
        monkeypatch.setattr(module, "Programs", lambda *_: self)
        monkeypatch.setattr(module, "clear_in_progress_marks", self.settled.append)

    def close(self) -> None:
        pass

    def _ensure_devices(self, config: Config, blocks: Any, *_: object) -> NodeDevices:
        self.asked = {"uplinks": config.uplinks, "blocks": blocks}
        if self.devices_error is not None:
            raise self.devices_error
        return DEVICES

    def install(self) -> Any:
        if self.install_error is not None:
            raise self.install_error
        return self.objects

    def repair(self, pods: dict[int, str]) -> list[str]:
        self.repaired.append(pods)
        return ["lxc1 was bound to none"]


@pytest.fixture
def setting(monkeypatch: pytest.MonkeyPatch) -> Setting:
    return Setting(monkeypatch)


def config(**settings: Any) -> Config:
    return Config(node=NodeName("node1"), ipv4="192.0.2.1", **settings)


async def test_agent_releases_kernel_resources_on_context_manager_exit(setting: Setting) -> None:
    async with open_kernel(config(block=7, uplinks=("eth0",))) as kernel:
        assert (kernel.devices, kernel.blocks) == (DEVICES, (7, 8))
        assert cast(Any, kernel.objects) is setting.objects
        assert setting.objects.closed == []
    assert setting.asked == {"uplinks": ("eth0",), "blocks": (7, 8)}
    assert len(setting.objects.closed) == 2


@pytest.mark.parametrize(
    "error",
    [LinkFailed("creation", "cilia_*", "", "no"), DatapathError("the verifier says no"), PermissionError(1, "no")],
)
@pytest.mark.parametrize("step", ["devices_error", "install_error"])
async def test_kernel_error_becomes_agent_startup_error(setting: Setting, step: str, error: Exception) -> None:
    setattr(setting, step, error)
    with pytest.raises(CannotStart) as caught:
        async with open_kernel(config()):
            pytest.fail("it opened")
    assert str(error) in str(caught.value)
    assert caught.value.__cause__ is error


async def test_unexpected_exception_is_not_wrapped_as_agent_startup_error(setting: Setting) -> None:
    setting.install_error = ZeroDivisionError()
    with pytest.raises(ZeroDivisionError):
        async with open_kernel(config()):
            pytest.fail("it opened")


async def test_kernel_resources_are_released_when_agent_fails(setting: Setting) -> None:
    with pytest.raises(RuntimeError, match="a loop failed"):
        async with open_kernel(config()):
            raise RuntimeError("a loop failed")
    assert setting.objects.closed


async def test_drift_check_repairs_bpf_programs_on_pod_devices(setting: Setting) -> None:
    async with open_kernel(config()) as kernel:
        kernel.check_programs_on("pods", lambda: {7: "lxc1"})
        kernel.check_programs_on("health", lambda: {8: "lxc0"})
        (look,) = kernel.drift_checks.groups["program"].checks.values()
        (drift,) = await look()
    assert setting.repaired == [{3: "cilia_net", 7: "lxc1", 8: "lxc0"}]
    assert (drift.part, tuple(drift.differences)) == ("programs", ("lxc1 was bound to none",))
