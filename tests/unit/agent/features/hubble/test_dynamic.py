"""Tests the flow exports that a file changes at run time."""

import asyncio
import json
import time
from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime
from pathlib import Path

import pytest

from cilia.flows.hubble.dynamic_exports import find_exports, read_exports
from cilia.manifests.errors import BadPolicy
from laboratory.wait import wait_until
from services.agent.features.hubble.export import subsystem
from services.agent.features.hubble.export.writer import CpuBudget
from tests.fakes.clock import end
from tests.unit.agent.features.hubble.test_export import open_export
from tests.unit.hubble.api.samples import DENIED, TRACED

DROPS = {"includeFilters": [{"event_type": [{"type": 1}]}]}


class Node:
    """An agent's exports, and their file."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.file = directory, directory / "flowlogs.yaml"
        self.export, self._add = open_export("", dynamic_file=str(self.file), dynamic_directories=str(directory))

    def write(self, **exports: dict[str, object]) -> None:
        listed = [{"name": name, "filePath": f"{self.directory}/{name}.log"} | each for name, each in exports.items()]
        self.file.with_name("new").write_text(json.dumps({"flowLogs": listed}))
        self.file.with_name("new").rename(self.file)

    def add(self) -> None:
        self._add((), [DENIED, TRACED])

    def flows(self, name: str) -> list[dict[str, object]]:
        return [json.loads(line)["flow"] for line in (self.directory / f"{name}.log").read_text().splitlines()]

    def has_started(self, *names: str) -> Callable[[], bool]:
        return lambda: all((self.directory / f"{name}.log").exists() for name in names)

    def warning(self) -> str:
        return "".join(self.export.warnings())


@pytest.fixture
async def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    monkeypatch.setattr(subsystem, "RELOAD_SECONDS", 0.01)
    made = Node(tmp_path)
    (loop,) = made.export.loops().values()
    running = asyncio.create_task(loop())
    yield made
    assert not running.done()
    await end(running)


async def test_dynamic_exports_start_change_and_stop_without_losing_flows(node: Node) -> None:
    node.write(drops=DROPS | {"fieldMask": ["verdict"]}, old=DROPS, same={})
    await wait_until(node.has_started("drops", "old", "same"))
    node.add()
    node.write(drops=DROPS | {"fieldMask": ["Type"]}, same={}, new={})
    await wait_until(node.has_started("new"))
    node.add()
    await wait_until(lambda: [len(node.flows(each)) for each in ("drops", "same", "new")] == [2, 6, 3])
    assert node.flows("drops") == [{"verdict": "DROPPED"}, {"Type": "L3_L4"}]
    assert (len(node.flows("old")), node.warning()) == (1, "")


async def test_dynamic_exports_continue_and_warn_while_their_file_is_bad(node: Node) -> None:
    await wait_until(lambda: "none is running" in node.warning() and "No such file" in node.warning())
    node.write(a=DROPS)
    await wait_until(node.has_started("a"))
    damages = {
        "flowLogs[0].fieldMsk": lambda: node.write(a={"fieldMsk": []}),
        "one YAML document": lambda: node.file.write_text(""),
        "larger than 1 MiB": lambda: node.file.write_text("#" * (2 << 20)),
        "No such file": node.file.unlink,
    }
    for said, damage in damages.items():
        damage()
        await wait_until(lambda said=said: said in node.warning() and "the previous ones continue" in node.warning())
        node.add()
    await wait_until(lambda: len(node.flows("a")) == len(damages))
    node.write()
    await wait_until(lambda: not node.warning())


async def test_dynamic_export_takes_no_flows_after_its_end(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    soon = time.time() + 3600
    node.write(past={"end": "2020-01-01T00:00:00-07:00"}, soon={"end": str(datetime.fromtimestamp(soon, UTC))}, on={})
    await wait_until(node.has_started("soon", "on"))
    node.add()
    monkeypatch.setattr(time, "time", lambda: soon + 1)
    node.add()
    await wait_until(lambda: [len(node.flows(each)) for each in ("soon", "on")] == [3, 6])
    assert not node.has_started("past")()


def test_exports_share_one_cpu_budget() -> None:
    budget = CpuBudget(0.1)
    assert [round(budget.spend(10)) for _ in range(2)] == [90, 190]


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("{name: '', filePath: /logs/b}", r"\[1\].name: .*must not be empty"),
        ("{name: a, filePath: /logs/b}", "another export has this name"),
        ("{name: b, filePath: /logs/a}", "another export writes to this file"),
        ("{name: b, filePath: /logs/static}", "another export writes to this file"),
        ("{name: b, filePath: /logs/../etc/b}", "without '.' and '..'"),
        ("{name: b, filePath: b.log}", "absolute path"),
        ("{name: b, filePath: /logs2/b}", "below one of the directories for exports: /logs"),
        ("{name: b, filePath: stdout, end: 2030-01-01T00:00:00}", "time with its zone"),
        ("{name: b, filePath: stdout, includeFilters: [{verdikt: []}]}", r"includeFilters\[0\].*verdikt"),
        ("{name: b, filePath: stdout, excludeFilters: [null]}", "must be a mapping"),
        (f"{{name: b, filePath: stdout, excludeFilters: {[{}] * 65}}}", "exceed the limit"),
        ("{name: b, filePath: stdout, fieldMask: [source.podname]}", "did you mean pod_name"),
        ("{name: b, filePath: stdout, fieldAggregate: [verdict], aggregationInterval: 30s}", "does not aggregate"),
    ],
)
def test_invalid_dynamic_export_is_refused_with_its_line_and_field(text: str, said: str) -> None:
    listed = find_exports(f"flowLogs:\n- {{name: a, filePath: /logs/a, end: 2030-01-01T00:00:00Z}}\n- {text}", "f")
    with pytest.raises(BadPolicy, match=f"^f:3:.*{said}"):
        read_exports(listed, directories=["/logs"], taken_path="/logs/static")
