"""Finds the processes that run beside a local cluster's agents, and their logs.

The state file does not list them. An agent starts cilia-proxy and cilia-dns when its node needs
them, and they write to the agent's log. A BGP speaker has a log only if it was given one.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.cli.localcluster import processes
from cilia.cli.localcluster.layout import Layout
from cilia.cli.localcluster.logs import Log
from cilia.cli.localcluster.procfs import marked_pids, start_time
from cilia.cli.localcluster.state import ClusterState, StartedProcess

ALIASES: Final = {"proxy": ("cilia-proxy", "envoy"), "dns": ("cilia-dns",), "bgp": ("cilia-bgp", "bird")}
STARTED_BY_AGENT: Final = ("proxy", "dns")


def helper_logs(state: ClusterState) -> dict[str, Log]:
    """Return the log of each helper, by a name such as ``proxy/node1``."""
    logs: dict[str, Log] = {}
    for node in state.nodes:
        shared = state.layout.log(f"agent/{node.name}")
        logs |= {f"{kind}/{node.name}": Log(shared, kind) for kind in STARTED_BY_AGENT}
        if (own := state.layout.log(f"bgp/{node.name}")).exists():
            logs[f"bgp/{node.name}"] = Log(own)
    return logs


def stop_helper(layout: Layout, name: str) -> bool:
    """Stop a helper that an agent has started. Return False if it was not running."""
    kind, _, node = name.partition("/")
    arguments, found = f"services.{kind}\0--directory\0{layout.node_state(node)}/".encode(), []
    for pid in marked_pids(layout.name):
        with suppress(FileNotFoundError, ProcessLookupError):
            if arguments in Path(f"/proc/{pid}/cmdline").read_bytes():
                found.append(StartedProcess((), "", pid, start_time(pid) or 0))
    processes.terminate(found)
    return bool(found)
