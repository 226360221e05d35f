"""Replaces a Service's backends continuously, and checks the traffic after each change.

Each step adds a backend, marks the previous one as terminating, and removes the one before that. A
fourth backend never changes.
"""

from collections import deque
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from random import Random

from cilia.cli.localcluster.pod import Pod
from cilia.contracts.messages import ProblemCode
from cilia.runtime.errors import Refused, Unavailable
from laboratory.balancing.clients import ClientPath, Flow, distinct_flow, reset_on_close
from laboratory.balancing.control import Services
from laboratory.balancing.load import Load
from laboratory.balancing.manifests import endpoint_slices
from laboratory.balancing.site import Site
from laboratory.wait import block_until

MODES = ("snat", "dsr")
TERMINATING = {"ready": False, "serving": True, "terminating": True}
FLOWS_OF_A_BACKEND = 8
CALL_SECONDS = 2.0


class Churn:
    """A service for each mode of forwarding, over the same backends."""

    def __init__(self, site: Site) -> None:
        self._site, self._services, self._random = site, Services(site.cluster, CALL_SECONDS), Random(1)
        self.rows = {f"shop/{mode}": site.expose(mode, {"forwarding-mode": mode}, selector=None) for mode in MODES}
        self.ways = [way for row in self.rows.values() for way in site.ways(row)]
        self.steady = site.add_backend("node2", "steady")
        self.ring = deque(site.web)
        """The active backend, the terminating one, and the one that is gone."""
        self.steps = 0
        self._flows: dict[str, list[Flow]] = {pod.name: [] for pod in (self.steady, *self.ring)}
        block_until(self._apply)
        self._open_flows(self.steady, self.ways)

    def step(self, load: Load) -> None:
        """Make the next change, however long it takes until it is acknowledged."""
        self._open_flows(self.ring[0], self._random.sample(self.ways, FLOWS_OF_A_BACKEND))
        self.ring.rotate()
        block_until(self._apply)
        _, terminating, gone = self.ring
        heard = self._site.backends.heard(gone)
        reached = [ClientPath(flow.client, flow.target) for flow in self._flows[gone.name] if _sends(flow)]
        for pod in (terminating, self.steady):
            for flow in self._flows[pod.name]:
                found = _backend_of(flow)
                assert found == pod.name, f"{ClientPath(flow.client, flow.target)} lost {pod.name}: {found}"
        load.wait_for_more(0)  # the flow that began before the change
        answered = load.answered[terminating.name]
        load.wait_for_more(len(self.ways))
        assert load.answered[terminating.name] == answered, "a terminating backend got a new flow"
        assert self._site.backends.heard(gone) == heard, f"{gone.name} is removed, and heard one of {reached}"
        self._forget(gone)
        self.steps += 1

    def close(self) -> None:
        for pod in (self.steady, *self.ring):
            self._forget(pod)

    def _apply(self) -> bool:
        active, terminating, _ = self.ring
        conditions = dict.fromkeys(terminating.addresses, TERMINATING)
        conditions |= {address: {} for pod in (active, self.steady) for address in pod.addresses}
        try:
            changed = self._services.store(*(each for mode in MODES for each in endpoint_slices(mode, conditions)))
            return self._services.wait(changed.revision).complete
        except Unavailable:
            return False
        except Refused as refused:
            if refused.problem.code is ProblemCode.INVALID:
                raise
            return False

    def _open_flows(self, pod: Pod, ways: Sequence[ClientPath]) -> None:
        self._flows[pod.name].extend(_flow_to(pod, way) for way in ways)

    def _forget(self, pod: Pod) -> None:
        while self._flows[pod.name]:
            self._flows[pod.name].pop().close()
        self._site.backends.stop(pod)
        self._site.backends.serve(pod)


def _flow_to(pod: Pod, way: ClientPath) -> Flow:
    """Open flows until one gets a backend that is one of two."""
    for _ in range(64):
        with ExitStack() as stack:
            flow = stack.enter_context(closing(distinct_flow(way)))
            reset_on_close(flow.socket)
            if flow.ask().backend == pod.name:
                stack.pop_all()
                return flow
    raise AssertionError(f"{way} doesn't lead to {pod.name}, though that was acknowledged")


def _backend_of(flow: Flow) -> str:
    try:
        return flow.ask().backend
    except OSError as error:
        return str(error)


def _sends(flow: Flow) -> bool:
    with suppress(OSError):
        return bool(flow.socket.send(b"\n"))
    return False
