"""Divides the tests of `make test` among the workers, so that no core is idle."""

from xdist.scheduler import LoadFileScheduling

WAITING = (
    "tests/smoke/",
    "tests/services/",
    "tests/unit/bus/",
    "tests/unit/store/kvstore/",
)
"""Tests that mostly wait for other processes."""
SHARING_FIXTURES = "tests/bpf/"
"""Each package below this directory runs on one worker, which loads its data plane once."""


class Scheduler(LoadFileScheduling):
    """Half of the workers prefer the tests that wait, and the others those that compute."""

    def _split_scope(self, nodeid):
        path = nodeid.partition("::")[0]
        return path.rpartition("/")[0] if path.startswith(SHARING_FIXTURES) else path

    def _assign_work_unit(self, node):
        prefers_waiting = self.nodes.index(node) % 2 == 0
        if scope := next((each for each in self.workqueue if each.startswith(WAITING) == prefers_waiting), None):
            self.workqueue.move_to_end(scope, last=False)
        super()._assign_work_unit(node)
