"""Chooses the logs that explain the problems in status, and the commands that print them."""

import re
import shlex
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import islice
from typing import Final, NamedTuple

from cilia.cli.commands.local.cluster import choose_processes
from cilia.cli.localcluster.state import ClusterState
from cilia.client.status.report import Check, Level
from cilia.contracts.principals import OPTIONAL, SERVICES
from cilia.runtime.errors import BadInput

MAX_COMMANDS: Final = 4
MENTIONS: Final = {
    "agent": "agent's log",
    "proxy": "cilia-proxy|Envoy",
    "dns": "cilia-dns",
    "bgp": "BGP speaker|BGP session|BIRD",
}
"""Process of a node -> the words by which a problem refers to it."""
SERVERS: Final = {"bus": "nats", "etcd": "etcd"}
_SHARED_PODS: Final = {"dns": "proxy", "nats": "server", "etcd": "server"}
"""Process -> the other pod in which the chart may run it."""
COMPOSE_URLS: Final = {"nats://127.0.0.1:14222": "", "nats://127.0.0.1:14223": "west-"}
"""URL of a bus that compose.yaml publishes -> the prefix of its cluster's services."""


class Process(NamedTuple):
    """A server, a component, or a process on ``node``."""

    name: str
    node: str = ""


LogCommand = Callable[[Process], str]
"""Returns the command that prints a log, or an empty string if the installation has no such log."""


def log_commands(checks: Iterable[Check], nodes: Collection[str], command: LogCommand) -> tuple[str, ...]:
    """Return the commands for the first few processes that the problems concern."""
    concerned = (each for check in checks if check.level is not Level.OK for each in _concerned(check, nodes))
    return tuple(islice(filter(None, map(command, dict.fromkeys(concerned))), MAX_COMMANDS))


def _concerned(check: Check, nodes: Collection[str]) -> Iterator[Process]:
    if check.part in nodes:
        for name, words in MENTIONS.items():
            if re.search(words, check.detail) or (name == "agent" and check.level is Level.ERROR):
                yield Process(name, check.part)
    elif check.part == "hubble" or (check.level is Level.ERROR and check.part in (*SERVERS, *SERVICES, *OPTIONAL)):
        yield Process(SERVERS.get(check.part, check.part))


def in_local_cluster(state: ClusterState, process: Process) -> str:
    """Return the command for a local cluster."""
    from cilia.cli.localcluster.helpers import helper_logs  # a healthy cluster does not load it

    name = "/".join(filter(None, process))
    try:
        choose_processes([*state.processes, *helper_logs(state)], [name])
    except BadInput:
        return ""
    return f"cilia cluster logs --name {state.name} {name}"


def in_kubernetes(kubectl: str, process: Process) -> str:
    """Return the command for the Helm chart. ``kubectl`` includes the context and the namespace."""
    name, node = process
    pods = ",".join(filter(None, (name, _SHARED_PODS.get(name, "" if node else "control-plane"))))
    selector = f"-l 'app.kubernetes.io/component in ({pods})'"
    if not node:
        return f"{kubectl} logs {selector} --all-containers --prefix --tail 100"
    on_node = f"--field-selector {shlex.quote(f'spec.nodeName={node}')}"
    return f"{kubectl} logs -c {name} $({kubectl} get pod {selector} {on_node} -o name | head -1)"


def in_compose(prefix: str, process: Process) -> str:
    """Return the command for compose.yaml. ``prefix`` starts the cluster's service names."""
    number = "" if prefix else process.node.removeprefix("node")
    return f"docker compose logs {shlex.quote(prefix + process.name + number)}"


def in_systemd(process: Process) -> str:
    """Return the command for the units in deploy/systemd."""
    name, node = process
    units = f"-u cilia-{name}" if node or name in SERVERS.values() else f"-u cilia@{name} -u cilia-control-plane"
    return f"journalctl {units}  # on {node or 'the machines that run it'}"
