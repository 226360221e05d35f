"""Finds and kills the processes that serve a node beside its agent, such as Envoy and BIRD."""

from contextlib import suppress
from pathlib import Path

from cilia.cli.localcluster import processes
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.procfs import marked_pids, start_time
from cilia.cli.localcluster.state import StartedProcess


def helpers_of(cluster, node):
    """Return the name of each process, by PID. An Envoy is ``proxy/envoy`` or ``gateway/envoy``."""
    directory, network = f"{cluster.layout.node_state(node)}/", netns_path(cluster.layout.namespace(node))
    names, parents, found = {}, {}, set()
    for pid in marked_pids(cluster.layout.name):
        with suppress(FileNotFoundError, ProcessLookupError):
            process = Path(f"/proc/{pid}")
            words = (process / "cmdline").read_text().split("\0")
            parents[pid] = int((process / "stat").read_text().rpartition(")")[2].split()[1])
            names[pid] = (
                words[words.index("-m") + 1].removeprefix("services.") if "-m" in words else Path(words[0]).name
            )
            if any(directory in word for word in words) or (process / "ns/net").samefile(network):
                found.add(pid)
    while children := {pid for pid in names if parents[pid] in found} - found:
        found |= children
    return {pid: f"{names.get(parents[pid])}/envoy" if "envoy" in names[pid] else names[pid] for pid in found}


def kill(*pids):
    for process in [StartedProcess((), "", pid, start_time(pid) or 0) for pid in pids]:
        processes.kill(process)
