"""``LocalCluster`` for tests. Importing this module enables its option ``forks``."""

import re
from collections import Counter
from pathlib import Path
from typing import Final

from cilia.cli.localcluster import cluster, processes
from cilia.cli.localcluster.state import ClusterState
from laboratory.programs.forked import fork_module

processes.fork_module = fork_module

CLOUD_LABELS: Final = "topology.kubernetes.io/region=eu-west-1,node-role.kubernetes.io/worker=true"
"""Labels of a cloud's node. They give its addresses an identity, and so rows in a second table."""
_CRASH: Final = re.compile(
    r"^(?:[ +]*(?:Exception Group )?Traceback \(most recent|Fatal Python error).*(?:\n(?!\d|{).*)*|^cilia-[a-z-]+: .*",
    re.MULTILINE,
)
"""A traceback up to the next log record, or the line with which a component exits on an error."""


class Crashed(AssertionError):
    """A process has logged a traceback, or has exited with an error."""


def find_crashes(log: str) -> list[str]:
    """Return each traceback and each error exit in a process's log."""
    return _CRASH.findall(log)


class LocalCluster(cluster.LocalCluster):
    """Fails when it is removed, if one of Cilia's processes has crashed.

    Attributes:
        expected_crashes: Regular expressions for the crashes that the test asks for.
    """

    def __init__(self, state: ClusterState, *, forks: bool = False) -> None:
        super().__init__(state, forks=forks)
        self.expected_crashes: list[str] = []
        self._checked = Counter[Path]()

    def check_logs(self) -> None:
        """Raise ``Crashed`` for the unexpected crashes since the last check."""
        found = []
        for name in self.state.processes:
            if name.startswith(("agent/", "service/")) and (path := self.layout.log(name)).exists():
                data = path.read_bytes()
                crashes = find_crashes(data[self._checked[path] :].decode(errors="replace"))
                self._checked[path] = len(data)
                found += [
                    f"{name}: {each}"
                    for each in crashes
                    if not any(re.search(pattern, each) for pattern in self.expected_crashes)
                ]
        if found:
            raise Crashed("\n\n".join([f"{len(found)} unexpected crashes in cluster {self.layout.name}", *found[:3]]))

    def down(self) -> None:
        """Check the logs, and remove the cluster in any case."""
        try:
            self.check_logs()
        finally:
            super().down()
