"""Checks during a simulation that the BPF maps pass no forbidden flow and drop no allowed flow.

The check runs after each write to a map that affects verdicts, because a packet could see that
state. It also runs after each step of the scenario.
"""

from collections.abc import Callable, Iterator
from typing import Final

from cilia.abi import maps
from laboratory.simulation.kernel.node import MemoryNode
from laboratory.simulation.world.model import OTHER_PORT, PORT, Model, Pod
from laboratory.simulation.world.verdicts import Verdicts

DECIDING: Final = frozenset(
    layout.name for layout in (maps.ENDPOINTS, maps.POLICY, maps.POLICY_SLOTS, maps.POLICY_EPOCH, maps.IPCACHE)
)


class Invariants:
    """Watches the simulated maps of all nodes.

    Args:
        broken: Called with a description of each violation. It must not raise, because it runs
            inside an agent's map write.
    """

    def __init__(self, model: Model, broken: Callable[[str], None]) -> None:
        self._model = model
        self._broken = broken
        self._verdicts: dict[str, Verdicts] = {}
        self.looks = 0
        """Number of flows checked."""

    def watch(self, name: str, node: MemoryNode) -> None:
        """Check a node after each write to its maps."""
        verdicts = self._verdicts[name] = Verdicts(node)

        def written(map_name: str) -> None:
            if map_name in DECIDING:
                verdicts.renew()
                self.check(name)

        node.objects.written = written

    def check(self, node: str = "") -> None:
        """Compare all flows from or to a node's pods; empty: of all nodes."""
        for wrong in self.differences(node):
            self._broken(wrong)

    def differences(self, node: str = "") -> Iterator[str]:
        """Describe each flow whose verdict matches none of the policies that may be enforced."""
        pods = [(name, pod) for name, pod in self._model.pods.items() if pod.address and not pod.is_going]
        for source_name, source in pods:
            for name, pod in pods:
                if pod is source or node not in ("", source.node, pod.node):
                    continue
                for port in (PORT, OTHER_PORT):
                    wrong = self._compare(source, pod, port)
                    if wrong:
                        yield f"{source_name} -> {name}:{port} {wrong}"

    def _compare(self, source: Pod, pod: Pod, port: int) -> str:
        """Describe a flow's wrong verdict, or return an empty string if it is acceptable."""
        self.looks += 1
        here, there = self._verdicts[source.node], self._verdicts[pod.node]
        sender = here.endpoint(source.address)
        passes = sender is not None and here.finds(pod.address) and there.lets_in(sender.identity, pod.address, port)
        is_outside = source.is_outside or pod.is_outside
        if passes and not is_outside and not self._model.may_pass(source, pod, port):
            return "passes, though it is forbidden"
        if not passes and source.is_known and pod.is_known and self._model.must_pass(source, pod, port):
            return "is cut, though it is allowed"
        return ""
