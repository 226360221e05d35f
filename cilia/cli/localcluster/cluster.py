"""Starts, inspects and removes a local cluster. All calls block.

Every part is named after the cluster, so ``down`` finds it even if the state file is lost.
"""

import secrets
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Final, Self, TypeVar

from msgspec.structs import replace

from cilia.cli.localcluster import agent_client, processes
from cilia.cli.localcluster.credentials import make_credentials
from cilia.cli.localcluster.encryption import enable_encryption, require_wireguard
from cilia.cli.localcluster.external_host import create_external_host, external_host_of, host_of
from cilia.cli.localcluster.health import find_problem, wait_until_healthy, wait_until_routable
from cilia.cli.localcluster.layout import (
    INDEXES,
    Families,
    Layout,
    check_replicas,
    netns_path,
    node_addresses,
    node_names,
)
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.mounts import unmount_below
from cilia.cli.localcluster.namespaces import delete_namespace, namespaces_of
from cilia.cli.localcluster.pod import Pod, create_pod
from cilia.cli.localcluster.procfs import marked_pids, start_time
from cilia.cli.localcluster.programs import check_programs
from cilia.cli.localcluster.single_process import merge_components
from cilia.cli.localcluster.state import ClusterState, StartedProcess, UnderlayNode, load_state, states_on
from cilia.cli.localcluster.underlay import create_underlay, plug_trunk
from cilia.contracts.calls import Call
from cilia.contracts.messages import Message
from cilia.contracts.networks import NetworkMembership
from cilia.runtime.errors import Failure
from cilia.runtime.net.identify import identify
from cilia.runtime.net.netns import inside
from cilia.runtime.pki.directory import PkiDirectory

STARTUP_SECONDS: Final = 120.0
NO_SETTINGS: Final[Mapping[str, str]] = {}
NO_SERVICE_SETTINGS: Final[processes.ServiceSettings] = {}
R = TypeVar("R")


class ClusterExists(Failure):
    """A cluster of this name runs already."""

    def __init__(self, name: str) -> None:
        super().__init__(f"cluster {name!r} already exists; 'cilia cluster down --name {name}' removes it")


class UnderlayFull(Failure):
    """The shared underlay has no free address range for another cluster."""

    exit_code = 2

    def __init__(self, name: str) -> None:
        super().__init__(f"cannot add cluster {name!r}: a local mesh has at most {len(INDEXES)} clusters")


class NoSuchProcess(Failure):
    """A cluster has no process of this name."""

    def __init__(self, name: str, known: tuple[str, ...]) -> None:
        super().__init__(f"the cluster has no process {name!r}; its processes are: {', '.join(known)}")


class NoSuchNode(Failure):
    """A cluster has no node of this name."""

    def __init__(self, name: str, known: tuple[str, ...]) -> None:
        super().__init__(f"the cluster has no node {name!r}; its nodes are: {', '.join(known)}")


class LocalCluster:
    """A running cluster."""

    def __init__(self, state: ClusterState, *, forks: bool = False) -> None:
        self.state = state
        self.layout = state.layout
        self.pods: list[Pod] = []
        self.reconfigured: set[str] = set()
        """Processes that were last started with a prefix or with other settings."""
        self._forks = forks

    @classmethod
    def up(
        cls,
        name: str,
        *,
        nodes: int = 3,
        replicas: int = 1,
        single_process: bool = False,
        otlp: str = "",
        families: Families = Families.DUAL,
        external_host: bool = False,
        secure: bool = False,
        encrypt: bool = False,
        bars_hub: bool = False,
        agent_settings: Mapping[str, str] = NO_SETTINGS,
        service_settings: processes.ServiceSettings = NO_SERVICE_SETTINGS,
        hubble: Mapping[str, str] | None = None,
        can_mesh: bool = False,
        beside: "LocalCluster | None" = None,
        forks: bool = False,
        progress: Callable[[str], None] = lambda _: None,
        timeout_seconds: float = STARTUP_SECONDS,
    ) -> Self:
        """Start a cluster and wait until it is healthy. If that fails, remove it again.

        Args:
            single_process: Run the components together, as ``service/control-plane-1`` and so on.
            families: IP versions of the pods' addresses.
            secure: Enable mutual TLS and access control in NATS and etcd.
            encrypt: Encrypt pod traffic between nodes. All nodes are strict when this returns.
            bars_hub: Block traffic from pods to etcd, NATS and the control plane.
            external_host: Add a host behind a router without routes to pods.
            agent_settings: Flags for every agent, by name without the leading dashes.
            service_settings: Flags for each component, in the form of ``agent_settings``.
            hubble: The flags of hubble. With None, the cluster runs without it.
            can_mesh: Set the cluster ID to ``Layout.seat`` + 1, and allow :meth:`start_mesh`.
            beside: Share this cluster's underlay, using its first free address range.
            forks: Fork components from a process that has already imported them, which is faster.

        Raises:
            ClusterExists: The name is in use.
            BadNodeCount, BadReplicaCount, UnderlayFull: A number is out of range.
            NotHealthy, ProgramMissing, NetworkFailed, CannotEncrypt: The cluster failed to start.
        """
        _check_requirements(name, replicas, encrypt=encrypt)
        cluster = cls(_initial_state(name, nodes, beside), forks=forks)
        layout, members = cluster.layout, cluster.state.nodes
        agent_settings = families.pools | (_blocked_addresses(layout) if bars_hub else {}) | dict(agent_settings)
        service_settings = _complete_settings(layout, service_settings, hubble, bars_hub=bars_hub, can_mesh=can_mesh)
        with cluster._starting():
            pki = cluster._make_credentials() if secure else None
            processes.write_nats_config(layout, pki)
            cluster._wire(has_xdp=agent_settings.get("balancer-xdp") == "true", external_host=external_host)
            commands = processes.commands(layout, members, replicas, otlp, agent_settings, service_settings, pki)
            commands = merge_components(layout, commands, replicas) if single_process else commands
            cluster._start(commands, progress, timeout_seconds)
            if encrypt:
                enable_encryption(name, timeout_seconds, progress)
        return cluster

    @contextmanager
    def _starting(self) -> Iterator[None]:
        """Claim the cluster's name, and remove the cluster if the block fails."""
        _claim_name(self.layout)
        try:
            self.state.save()
            yield
        except BaseException:
            self.down()
            raise

    @classmethod
    def open(cls, name: str) -> Self:
        """Return a cluster that runs already.

        Raises:
            NoSuchCluster: There is none.
        """
        return cls(load_state(name))

    def _wire(self, *, has_xdp: bool, external_host: bool) -> None:
        """Create the underlay, with its links to other clusters and to the external host."""
        create_underlay(self.layout, self.state.nodes, has_xdp=has_xdp)
        for neighbour in self.neighbours():
            plug_trunk(self.layout, neighbour.layout)
        if external_host:
            create_external_host(self.layout, self.state.nodes)

    def _make_credentials(self) -> PkiDirectory:
        """Issue certificates for all processes, and for the current user."""
        person = str(identify(None))
        agents = (f"agent.{node.name}" for node in self.state.nodes)
        hosts = (str(self.layout.hub_address),)
        pki = make_credentials(self.layout.credentials, self.layout.name, person, *agents, hosts=hosts)
        self.state = replace(self.state, credentials=str(pki.path / person))
        return pki

    def _start(
        self, wanted: dict[str, tuple[str, tuple[str, ...]]], progress: Callable[[str], None], timeout_seconds: float
    ) -> None:
        ground = {name: command for name, command in wanted.items() if name in ("etcd", "nats")}
        mesh = {name: command for name, (_, command) in wanted.items() if name.startswith(f"service/{processes.MESH}-")}
        rest = {name: command for name, command in wanted.items() if name not in ground and name not in mesh}
        self.state = replace(self.state, mesh_commands=mesh)
        for group in (ground, rest):
            started = {
                name: processes.start(self.layout, name, *command, forks=self._forks) for name, command in group.items()
            }
            self._save_processes(started)
            wait_until_healthy(self.layout, started, timeout_seconds=timeout_seconds, progress=progress)
            if group is ground and self.state.credentials:
                processes.authorize_etcd(self.layout)
        wait_until_routable(self.layout, [node.name for node in self.state.nodes], timeout_seconds=timeout_seconds)

    def neighbours(self) -> list["LocalCluster"]:
        """Return the other clusters that share this cluster's underlay."""
        return [LocalCluster(state) for state in states_on(self.state.underlay) if state.name != self.state.name]

    def start_mesh(self, progress: Callable[[str], None] = lambda _: None) -> None:
        """Start the replicas of the mesh component that were never started, and wait for them.

        Raises:
            NotHealthy: A replica did not become healthy.
        """
        started = {
            name: processes.start(self.layout, name, self.layout.hub, command, forks=self._forks)
            for name, command in self.state.mesh_commands.items()
            if name not in self.state.processes
        }
        self._save_processes(started)
        wait_until_healthy(self.layout, started, timeout_seconds=STARTUP_SECONDS, progress=progress)

    def _save_processes(self, started: dict[str, StartedProcess]) -> None:
        self.state = replace(self.state, processes=self.state.processes | started)
        self.state.save()

    def process(self, name: str) -> StartedProcess:
        """Return a process such as ``agent/node1``, ``service/policy-1``, ``nats`` or ``etcd``.

        Raises:
            NoSuchProcess: There is none of this name.
        """
        try:
            return self.state.processes[name]
        except KeyError:
            raise NoSuchProcess(name, tuple(self.state.processes)) from None

    def problems(self) -> dict[str, str]:
        """Return the problem of each process, an empty text if it is healthy."""
        return {name: find_problem(self.layout, name, process) for name, process in self.state.processes.items()}

    def kill(self, name: str) -> None:
        """kill -9 a process."""
        processes.kill(self.process(name))

    def freeze(self, name: str) -> None:
        """Suspend a process with SIGSTOP, to simulate a hang."""
        processes.freeze(self.process(name))

    def thaw(self, name: str) -> None:
        """Resume a suspended process with SIGCONT."""
        processes.thaw(self.process(name))

    def start(
        self,
        name: str,
        *,
        wait: bool = True,
        prefix: tuple[str, ...] = (),
        settings: Mapping[str, str] = NO_SETTINGS,
    ) -> None:
        """Restart a process that has exited.

        Args:
            prefix: A wrapper command, such as ``env`` with its arguments, for this start only.
            settings: Flags by name without the leading dashes, for this start only. They override
                the original flags.

        Raises:
            NotHealthy: The process did not become healthy.
        """
        old = self.process(name)
        flags = tuple(part for flag, value in settings.items() for part in (f"--{flag}", value))
        command = prefix + old.command + flags
        new = processes.start(self.layout, name, old.namespace, command, forks=self._forks)
        self._save_processes({name: replace(new, command=old.command)})
        self.reconfigured = self.reconfigured - {name} if command == old.command else self.reconfigured | {name}
        if wait:
            wait_until_healthy(self.layout, {name: new}, timeout_seconds=STARTUP_SECONDS)

    def restart(self, name: str, *, settings: Mapping[str, str] = NO_SETTINGS) -> None:
        """Kill and restart a process, and wait until it is healthy. ``settings`` apply once."""
        self.kill(name)
        self.start(name, settings=settings)

    def restart_gently(self, names: Sequence[str], progress: Callable[[str], None]) -> None:
        """Restart processes gracefully. Wait only at the end, because they may need each other.

        Raises:
            NotHealthy: A process did not become healthy.
        """
        for name in names:
            processes.terminate([self.process(name)])
            self.start(name, wait=False)
        started = {name: self.process(name) for name in names}
        wait_until_healthy(self.layout, started, timeout_seconds=STARTUP_SECONDS, progress=progress)

    def take_credentials(self, *, restart_etcd: bool) -> None:
        """Reload the certificates of NATS. etcd needs a restart to reload its trusted CAs."""
        processes.reload(self.process("nats"))
        if restart_etcd:
            self.restart("etcd")

    def agent_call(self, node: str, name: str, arguments: Message, reply: type[R]) -> R:
        """Call a node's agent on its socket (:mod:`cilia.contracts.agent`)."""
        return agent_client.call(self.layout.agent_socket(node), Call("agent", name, Message, reply), arguments)

    def pod(
        self,
        node: str,
        namespace: str,
        name: str,
        labels: dict[str, str],
        *,
        namespace_labels: dict[str, str] | None = None,
        named_ports: tuple[tuple[str, str, int], ...] = (),
        addresses: tuple[str, ...] = (),
        owner: str = "",
        service_account: str = "",
        membership: NetworkMembership | None = None,
    ) -> Pod:
        """Create a pod, and return when the agent has connected it and enforces its policy.

        Args:
            named_ports: (name, protocol, port) of the ports that policies may name.
            addresses: Fixed addresses for the pod. Any others are allocated automatically.
            owner: ``Kind/name`` of the pod's workload.

        Raises:
            Refused: The agent rejected the pod.
        """
        pod = create_pod(
            self.layout,
            node,
            namespace,
            name,
            labels,
            namespace_labels or {},
            named_ports,
            addresses,
            owner=owner,
            service_account=service_account,
            membership=membership,
        )
        self.pods.append(pod)
        return pod

    def host(self, node: str) -> Machine:
        """Return a node's host.

        Raises:
            NoSuchNode: There is none of this name.
        """
        for record in self.state.nodes:
            if record.name == node:
                return host_of(self.layout, record)
        raise NoSuchNode(node, tuple(record.name for record in self.state.nodes))

    def external_host(self) -> Machine:
        """Return the external host. The cluster must have been started with ``external_host``."""
        return external_host_of(self.layout)

    def serve_http(self, *pods: Pod, port: int) -> None:
        """Run a small HTTP server in each pod, as processes of the cluster, and wait until they
        listen.
        """
        started = {
            f"web/{pod.name}": processes.start(
                self.layout, f"web/{pod.name}", pod.network, processes.web_server(pod.name, port)
            )
            for pod in pods
        }
        self._save_processes(started)
        wait_until_healthy(self.layout, started, timeout_seconds=STARTUP_SECONDS)

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Move the calling thread into the control plane's network namespace, within this
        context.
        """
        with inside(netns_path(self.layout.hub)):
            yield

    def down(self) -> None:
        """Stop all processes, and remove namespaces, pins and files. Missing parts are ignored."""
        for pod in self.pods:
            pod.close()
        processes.terminate(self.state.processes.values())
        remove(self.layout)


def hubble_with_history(name: str) -> dict[str, str]:
    """Return hubble's settings for a flow history. It is small, because /run may be a tmpfs."""
    sizes = {"history-flows-mebibytes": "64", "history-timeline-mebibytes": "16"}
    return {"history-directory": str(Layout(name).directory / "history"), **sizes}


def _check_requirements(name: str, replicas: int, *, encrypt: bool) -> None:
    check_replicas(replicas)
    check_programs()
    if encrypt:
        require_wireguard(name)


def _blocked_addresses(layout: Layout, flag: str = "barred") -> dict[str, str]:
    return {flag: ",".join(map(str, layout.hub_addresses))}


def _complete_settings(
    layout: Layout,
    given: processes.ServiceSettings,
    hubble: Mapping[str, str] | None,
    *,
    bars_hub: bool,
    can_mesh: bool,
) -> processes.ServiceSettings:
    """Return the components' settings, including those that the cluster's options imply."""
    implied: dict[str, dict[str, str]] = {}
    if can_mesh:
        implied["identity"] = {"cluster-id": str(layout.seat + 1)}
        implied[processes.MESH] = {"node-networks": ",".join(layout.node_networks)}
    if bars_hub:
        implied["policy"] = _blocked_addresses(layout)
    if hubble is not None:
        implied["hubble"] = (_blocked_addresses(layout, "history-barred") if bars_hub else {}) | dict(hubble)
    return {service: {**implied.get(service, {}), **given.get(service, {})} for service in (*implied, *given)}


def _initial_state(name: str, nodes: int, beside: LocalCluster | None) -> ClusterState:
    """Return the state of a cluster that has no process yet."""
    underlay = beside.state.underlay if beside else secrets.token_hex(8)
    free = set(INDEXES) - {state.seat for state in states_on(underlay)} if beside else {0}
    if not free:
        raise UnderlayFull(name)
    layout = Layout(name, min(free))
    members = tuple(
        UnderlayNode(node, *map(str, node_addresses(index, layout.seat)))
        for index, node in enumerate(node_names(nodes))
    )
    return ClusterState(name, layout.nats, layout.hub, layout.etcd, members, underlay=underlay, seat=layout.seat)


def _claim_name(layout: Layout) -> None:
    """Reserve the cluster's name by creating its directory. Only one concurrent caller succeeds.

    Raises:
        ClusterExists: The name is in use.
    """
    if namespaces_of(layout):
        raise ClusterExists(layout.name)
    try:
        layout.directory.mkdir(0o700, parents=True)
    except FileExistsError:
        raise ClusterExists(layout.name) from None
    layout.directory.parent.chmod(0o700)


def remove(layout: Layout) -> None:
    """Remove a cluster's processes, namespaces, pins and files, without using its state file."""
    for _ in range(3):  # until they end, an agent may start cilia-proxy, and that may start Envoy
        if not (left := marked_pids(layout.name)):
            break
        processes.terminate([StartedProcess((), "", pid, start_time(pid) or 0) for pid in left], grace_seconds=0.5)
    for namespace in namespaces_of(layout):
        delete_namespace(namespace)
    unmount_below(layout.directory)
    for directory in (layout.pins, layout.directory):
        shutil.rmtree(directory, ignore_errors=True)
        with suppress(OSError):  # other clusters still use it
            directory.parent.rmdir()
