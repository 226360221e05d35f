"""``cilia cluster``: starts, inspects and stops clusters in network namespaces on this machine."""

import argparse
from collections.abc import Collection, Sequence

from msgspec import Struct
from msgspec.structs import astuple

from cilia.cli.commands.arguments import Parsers, add_group, add_output, command, parse_count
from cilia.cli.commands.kubernetes.choice import KUBERNETES, cluster_named
from cilia.cli.commands.output import hint_if_slow, inform, warn
from cilia.cli.localcluster.discovery import DamagedStateFile, NoSuchCluster, cluster_names, find_cluster, require_root
from cilia.client.formatting import count
from cilia.contracts.names import suggest
from cilia.runtime.errors import BadInput
from cilia.runtime.text.lists import join_few

PROCESS_HELP = "process name, such as agent/node1 or node1, service/policy-1 or policy, nats, etcd, proxy/node1, dns"


class ProcessView(Struct, frozen=True):
    """A process of a local cluster. ``state`` is ``healthy``, or describes the problem."""

    cluster: str
    process: str
    pid: int
    state: str


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    group = add_group(commands, "cluster")
    examples = ("--nodes 3", "--name two --replicas 2", "--name east --mesh local")
    start = command(
        group, "up", up, "start a local cluster", "".join(f"  cilia cluster up {each}\n" for each in examples)
    )
    start.add_argument("--name", help="cluster name (default: --cluster, $CILIA_CLUSTER, or local)")
    start.add_argument("--nodes", type=int, default=3, help="number of nodes (default %(default)s)")
    start.add_argument("--replicas", type=int, default=1, help="replicas of each component (default %(default)s)")
    start.add_argument("--single-process", action="store_true", help="run the control plane in one process per replica")
    start.add_argument(
        "--mesh",
        metavar="CLUSTER",
        help="connect the new cluster to this local cluster, and to every cluster in its mesh",
    )
    start.add_argument(
        "--routing",
        choices=("overlay", "native"),
        help="routing mode between nodes (default: the mesh's mode, or overlay)",
    )
    start.add_argument(
        "--families",
        choices=("dual", "ipv4", "ipv6"),
        default="dual",
        help="IP families of pod addresses (default %(default)s)",
    )
    start.add_argument(
        "--external-host",
        action="store_true",
        help="add an external host, behind a router that has no routes to pods",
    )
    start.add_argument(
        "--insecure", action="store_true", help="disable TLS: any client that can reach NATS or etcd has full access"
    )
    start.add_argument(
        "--encrypt",
        action="store_true",
        help="encrypt pod traffic between nodes (default: only if the cluster given with --mesh does)",
    )
    start.add_argument("--otlp", metavar="URL", default="", help="OTLP/HTTP collector for traces and metrics")
    state = command(
        group,
        "status",
        status,
        "show the processes of one or all local clusters",
        "  cilia cluster status\n",
        aliases=("list", "get"),
    )
    state.add_argument(
        "--name",
        help="cluster to show (default: the value of --cluster or $CILIA_CLUSTER; if neither is set, all clusters)",
    )
    add_output(state, list[ProcessView])
    _add_process_commands(group)
    stop = command(group, "down", down, "stop a cluster and delete all its state", "  cilia cluster down --name two\n")
    stop.add_argument("--name", help="cluster name (default: --cluster, $CILIA_CLUSTER, or local)")
    stop.add_argument("--all", action="store_true", help="stop every cluster on this machine")


def _add_process_commands(group: Parsers) -> None:
    again = command(
        group, "restart", restart, "restart processes, whether running or not", "  cilia cluster restart agent/node1\n"
    )
    again.add_argument("processes", nargs="+", metavar="PROCESS", help=PROCESS_HELP)
    logs = command(group, "logs", show_logs, "print process logs", "  cilia cluster logs policy node1 --tail 20 -f\n")
    logs.add_argument("processes", nargs="*", default=[], metavar="PROCESS", help=f"{PROCESS_HELP} (default: all)")
    logs.add_argument("-f", "--follow", action="store_true", help="keep printing new lines")
    logs.add_argument("--tail", type=parse_count, metavar="N", help="print only the last N lines of each log")
    for parser in (again, logs):
        parser.add_argument(
            "--name", help="cluster name (default: --cluster, $CILIA_CLUSTER, or the only local cluster)"
        )


def _cluster_name(arguments: argparse.Namespace) -> str:
    """Return the cluster that --name, --cluster or $CILIA_CLUSTER selects, or an empty string."""
    name: str = arguments.name or cluster_named(arguments)
    if not arguments.name and name.partition(":")[0] == KUBERNETES:
        raise BadInput(f"cluster {name!r}", "'cilia cluster' manages only local clusters; select one with --name")
    return name


def up(arguments: argparse.Namespace) -> None:
    """Start a cluster."""
    from cilia.cli.localcluster.cluster import LocalCluster, hubble_with_history
    from cilia.cli.localcluster.encryption import is_encrypted
    from cilia.cli.localcluster.layout import Families
    from cilia.cli.localcluster.mesh import join, routing_of

    require_root()
    name = _cluster_name(arguments) or "local"
    other = LocalCluster.open(arguments.mesh) if arguments.mesh else None
    routing = routing_of(other) if other else arguments.routing or "overlay"
    if other and not other.state.mesh_commands:
        raise BadInput("--mesh", f"cluster {arguments.mesh!r} has no cluster ID; create it with 'cilia cluster up'")
    if arguments.routing not in (None, routing):
        raise BadInput(
            "--routing",
            f"{arguments.routing} differs from {routing} in {arguments.mesh!r}; a mesh must use one routing mode",
        )
    if other and other.state.credentials and arguments.insecure:
        raise BadInput("--insecure", f"cluster {arguments.mesh!r} uses TLS, so every cluster in its mesh must use TLS")
    encrypt = is_encrypted(other.state) if other else arguments.encrypt
    if arguments.encrypt and not encrypt:
        advice = f"first run 'cilia --cluster {arguments.mesh} encrypt enable'"
        raise BadInput(
            "--encrypt", f"all clusters of a mesh must use encryption, and {arguments.mesh!r} does not; {advice}"
        )
    cluster = LocalCluster.up(
        name,
        nodes=arguments.nodes,
        replicas=arguments.replicas,
        single_process=arguments.single_process,
        otlp=arguments.otlp,
        families=Families(arguments.families),
        external_host=arguments.external_host,
        secure=bool(other.state.credentials) if other else not arguments.insecure,
        encrypt=encrypt,
        bars_hub=True,
        hubble=hubble_with_history(name),
        agent_settings={"routing": routing},
        can_mesh=True,
        beside=other,
        progress=lambda name: inform(f"  {name}"),
    )
    if other:
        join(cluster, lambda name: inform(f"  {name}"))
    nodes = count(len(cluster.state.nodes), "node")
    inform(f"cluster {name!r} is up, with {nodes}; check it with 'cilia --cluster {name} status'")


def status(arguments: argparse.Namespace) -> int:
    """Print the processes of clusters; exit code 1 if something is wrong."""
    from cilia.cli.localcluster.cluster import LocalCluster

    require_root()
    named = _cluster_name(arguments)
    with hint_if_slow("waiting for unresponsive processes"):
        views = [
            ProcessView(cluster.state.name, process, cluster.process(process).pid, problem or "healthy")
            for cluster in map(LocalCluster.open, (named,) if named else cluster_names())
            for process, problem in cluster.problems().items()
        ]
    columns = ProcessView.__struct_fields__
    arguments.output.listing(views, columns, map(astuple, views), empty="no cluster is running on this machine")
    return int(any(each.state != "healthy" for each in views))


def restart(arguments: argparse.Namespace) -> None:
    """Restart processes one at a time, and wait until they are healthy."""
    from cilia.cli.localcluster.cluster import LocalCluster
    from cilia.cli.localcluster.helpers import STARTED_BY_AGENT, stop_helper

    require_root()
    cluster = LocalCluster.open(find_cluster(_cluster_name(arguments)).name)
    helpers = [f"{kind}/{node.name}" for node in cluster.state.nodes for kind in STARTED_BY_AGENT]
    chosen = choose_processes([*cluster.state.processes, *helpers], arguments.processes)
    names = [name for name in chosen if name not in helpers]
    for name in filter(helpers.__contains__, chosen):
        state = "stopped" if stop_helper(cluster.layout, name) else "is not running"
        inform(f"{name} {state}; the agent starts it if the node needs it")
    with hint_if_slow(f"restarting {join_few(names)}"):
        cluster.restart_gently(names, lambda name: inform(f"{name} restarted"))


def show_logs(arguments: argparse.Namespace) -> None:
    """Print logs. With several processes, each line starts with the name of its process."""
    from cilia.cli.localcluster.helpers import helper_logs
    from cilia.cli.localcluster.logs import Log, read_logs
    from cilia.cli.localcluster.state import load_state

    require_root()
    state = load_state(find_cluster(_cluster_name(arguments)).name)
    known = {name: Log(state.layout.log(name)) for name in state.processes} | helper_logs(state)
    logs = {name: known[name] for name in choose_processes(known, arguments.processes) or state.processes}
    for name, line in read_logs(logs, tail=arguments.tail, follow=arguments.follow):
        print(f"[{name}] {line}" if len(logs) > 1 else line, flush=True)


def choose_processes(known: Collection[str], wanted: Sequence[str]) -> list[str]:
    """Return the processes that the given names select, in their start order.

    Raises:
        BadInput: A name matches no process.
    """
    from cilia.cli.localcluster.helpers import ALIASES
    from cilia.cli.localcluster.single_process import CONTROL_PLANE, MERGED_COMPONENTS

    called = {name: {name, *name.split("/")} for name in known}
    for names in called.values():
        names.update([name.rsplit("-", 1)[0] for name in names])  # a component's name selects all replicas
        if CONTROL_PLANE in names:
            names.update(MERGED_COMPONENTS)
    for name in known:
        kind, _, node = name.partition("/")
        if kind in ALIASES:  # a node's name selects only its agent
            called[name] = {alias + suffix for alias in (kind, *ALIASES[kind]) for suffix in ("", f"/{node}")}
    words = set().union(*called.values())
    for word in wanted:
        if word not in words and word.partition("/")[0] in ("bgp", *ALIASES["bgp"]):
            raise BadInput(word, "a local cluster does not run BIRD; 'cilia bgp speaker' runs it, and prints its log")
        if word not in words:
            raise BadInput(
                word, "no such process" + (suggest(word, words) or "; 'cilia cluster status' lists the processes")
            )
    return [name for name in known if not called[name].isdisjoint(wanted)]


def down(arguments: argparse.Namespace) -> None:
    """Stop clusters, and delete their state."""
    from cilia.cli.localcluster.cluster import LocalCluster, remove
    from cilia.cli.localcluster.layout import Layout
    from cilia.cli.localcluster.mesh import leave
    from cilia.cli.localcluster.namespaces import namespaces_of
    from cilia.cli.localcluster.state import names_on_disk

    require_root()
    names = names_on_disk() if arguments.all else (_cluster_name(arguments) or "local",)
    for name in names:
        try:
            cluster = LocalCluster.open(name)
        except (NoSuchCluster, DamagedStateFile):
            if name not in names_on_disk() and not namespaces_of(Layout(name)):
                raise
            remove(Layout(name))  # its state file is missing or damaged
        else:
            with hint_if_slow(f"stopping cluster {name!r}"):
                for problem in () if arguments.all else leave(cluster):
                    warn(problem)
                cluster.down()
        inform(f"cluster {name!r} removed")


def reload_credentials(name: str, *, restart_etcd: bool) -> None:
    """Make the NATS and etcd servers of a local cluster reload their credentials."""
    from cilia.cli.localcluster.cluster import LocalCluster

    require_root()
    LocalCluster.open(name).take_credentials(restart_etcd=restart_etcd)
