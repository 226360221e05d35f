"""Runs the connectivity test: creates test pods and policies, and collects drop reports."""

import asyncio
import json
import secrets
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Collection, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from typing import Final, TypeVar

from cilia.cli.commands.connectivity.evaluation import find_drop, find_problem, is_refusal
from cilia.cli.commands.connectivity.paths import (
    WEB_PORT,
    Peer,
    ProbePath,
    ProbeService,
    Role,
    find_paths,
    find_service_paths,
)
from cilia.cli.commands.connectivity.steps import STEPS, Step
from cilia.cli.commands.output import inform
from cilia.cli.commands.policy.changes import await_realised, keys_of
from cilia.cli.commands.policy.files import join_documents
from cilia.client.session import Session
from cilia.contracts import probes
from cilia.contracts.explanations import POLICY_EXPLAIN, Explained, ExplainFlow, PeerSelector
from cilia.contracts.flow_events import Flow, FlowFilter, FlowVerdict, ObserveFlows, PeerFilter
from cilia.contracts.ids import NodeName
from cilia.contracts.loadbalancer import LOADBALANCER_APPLY, LOADBALANCER_DELETE, ApplyServices, DeleteServices
from cilia.contracts.policies import POLICY_APPLY, POLICY_DELETE, ApplyPolicies, DeletePolicies
from cilia.contracts.probes import Attempt, Attempted, CloseProbes, OpenProbe, Probe
from cilia.contracts.realisation import Realised
from cilia.contracts.service_objects import ServiceSpec
from cilia.contracts.services import SERVICES
from cilia.contracts.tables import POLICIES, Node
from cilia.flows.relay.live import in_background
from cilia.runtime.concurrency.notify import Broadcast, finishes_within
from cilia.runtime.errors import Failure, Refused, Unavailable
from cilia.runtime.text.lists import join_few

T = TypeVar("T")

NAMESPACE: Final = "cilia-test-"
"""Prefix of the namespaces that the test creates."""
POD_ROLES: Final = (Role.CLIENT, Role.STRANGER, Role.SERVER)
MAX_CONCURRENT: Final = 32
"""Maximum number of concurrent attempts per node, so that its agent can serve other requests."""
PASS_SECONDS, DENIAL_SECONDS, REPORT_SECONDS = 2.0, 0.5, 1.0
"""Timeouts for a reply on an allowed path, for a reply on a denied path, and for a drop report."""
MAX_ATTEMPTS: Final = 3
"""Number of attempts if neither a reply nor a drop report arrives, because packets can get lost."""
REALISATION_SECONDS: Final = 15.0
PROXY_START_SECONDS: Final = 60.0
"""Timeout for a policy that makes the nodes start the DNS proxy or Envoy."""
MAX_REPORTS: Final = 10_000
_NOT_TRIED: Final = Attempted(False)
NODE_LABEL: Final = "test-node"
"""Label with the name of a server's node, so that each Service selects one server."""
WAIT_SECONDS: Final = 15.0


class PolicyNotEnforced(Failure):
    """The nodes did not enforce a test policy in time, so the test cannot continue."""

    exit_code = 3

    def __init__(self, step: str, realised: Realised, seconds: float) -> None:
        where = ", ".join(realised.stragglers) or "any node"
        super().__init__(
            "; ".join((f"{step}: the policy is not enforced on {where} after {seconds:g} s", *realised.reasons))
        )


@dataclass(frozen=True, slots=True)
class Result:
    """The result of one path in one step. ``problem`` is empty if the path behaved as expected."""

    step: str
    way: ProbePath
    passes: bool
    """Whether the path is expected to pass."""
    problem: str = ""
    explained: Explained | None = None
    outcome: Attempted = _NOT_TRIED


class ConnectivityTest:
    """A running connectivity test."""

    def __init__(
        self,
        session: Session,
        namespace: str,
        ends: Sequence[Peer],
        drops: "DropCollector",
        exposures: Sequence[ProbeService] = (),
    ) -> None:
        self.namespace = namespace
        self.ways = (*find_paths(ends), *find_service_paths(ends, exposures))
        self._session = session
        self._drops = drops
        self._semaphores = {peer.node: asyncio.Semaphore(MAX_CONCURRENT) for peer in ends}
        self._reached: set[ProbePath] = set()

    async def run(self, steps: Sequence[Step] = STEPS) -> AsyncIterator[tuple[Step, list[Result]]]:
        """Run the steps, and yield each step with its results.

        Raises:
            PolicyNotEnforced: The nodes did not enforce a step's policy in time.
        """
        for step in steps:
            await self._enforce_policy(step)
            self._drops.clear()
            attempts = [self._test_path(step, path) for path in step.paths or self.ways]
            results = await asyncio.gather(*attempts)
            self._reached = {result.way for result in results if result.outcome.reached}
            yield step, results

    async def _enforce_policy(self, step: Step) -> None:
        if not step.policy:
            return
        request = ApplyPolicies(step.policy, "the connectivity test", self.namespace, author=self._session.person)
        changed = await _await_shielded(self._session.change(POLICY_APPLY, request))
        seconds = PROXY_START_SECONDS if step.paths else REALISATION_SECONDS
        realised = await await_realised(self._session, changed.revision, seconds, keys=keys_of(changed))
        if not realised.complete:
            raise PolicyNotEnforced(step.name, realised, seconds)

    async def _test_path(self, step: Step, path: ProbePath) -> Result:
        passes = step.passes(path)
        async with self._semaphores[path.source.node]:
            for _ in range(MAX_ATTEMPTS):
                outcome = await self._send_probe(path, PASS_SECONDS if passes or path.request else DENIAL_SECONDS)
                is_answered = outcome.reached or (is_refusal(outcome) and not passes)
                drop = None if is_answered else await self._drops.find(path, outcome)
                if is_answered or drop:
                    break
        problem = find_problem(passes=passes, passed_before=path in self._reached, outcome=outcome, drop=drop)
        explained = await self._explain_path(path) if problem else None
        return Result(step.name, path, passes, problem, explained, outcome)

    async def _send_probe(self, path: ProbePath, seconds: float) -> Attempted:
        request = Attempt(
            path.protocol,
            path.address,
            path.port,
            path.source.pod,
            seconds,
            path.destination.role is Role.WORLD,
            path.dns_name,
            path.http_path,
        )
        try:
            return await self._session.call_node(
                path.source.node, probes.AGENT_PROBE_ATTEMPT, request, timeout=seconds + 10
            )
        except (Refused, Unavailable) as error:
            return Attempted(False, f"its node failed to run the probe ({error})")

    async def _explain_path(self, path: ProbePath) -> Explained | None:
        """Request the policy explanation of a path, which is possible only while the test pods
        exist.
        """
        request = ExplainFlow(PeerSelector(source_name(path)), PeerSelector(destination_name(path)), path.service)
        try:
            return await self._session.call(POLICY_EXPLAIN, request)
        except (Refused, Unavailable):
            return None


def source_name(way: ProbePath) -> str:
    """Return a path's source in the form that ``cilia policy explain`` accepts."""
    same_family = (own for own in way.source.addresses if (":" in own) == (":" in way.address))
    return way.source.pod or next(same_family)


def destination_name(way: ProbePath) -> str:
    """Return a path's destination in the form that ``cilia policy explain`` accepts."""
    return way.destination.pod or way.address


class DropCollector:
    """Collects the drop events that the nodes report during the test."""

    def __init__(self) -> None:
        self._flows: deque[Flow] = deque(maxlen=MAX_REPORTS)
        self._news = Broadcast()

    def clear(self) -> None:
        """Discard the collected events."""
        self._flows.clear()

    async def find(self, way: ProbePath, outcome: Attempted) -> Flow | None:
        """Return the drop event of an attempt, or None if none arrives in time."""
        await finishes_within(
            REPORT_SECONDS, self._news.wait_until(lambda: find_drop(way, outcome, self._flows) is not None)
        )
        return find_drop(way, outcome, self._flows)

    async def collect(self, session: Session, namespace: str, listening: asyncio.Event) -> None:
        """Receive the drop events of a namespace's pods, until cancelled."""
        ours = FlowFilter(either=PeerFilter(pods=(f"{namespace}/*",)), verdicts=(FlowVerdict.DROPPED,))

        async def set_listening() -> None:
            listening.set()

        async for batch in session.observe(ObserveFlows((ours,)), set_listening):
            self._flows.extend(batch.flows)
            self._news.notify()


@asynccontextmanager
async def open_check(
    session: Session, nodes: Sequence[Node], world: Sequence[Peer] = (), *, keep: bool = False
) -> AsyncIterator[ConnectivityTest]:
    """Create test pods on the nodes, and remove them and their policies after the block.

    Args:
        world: Servers outside the cluster.
        keep: Leave pods, policies and Services. Agents remove unused pods after two minutes.

    Raises:
        Refused, Unavailable: A node failed to create its test pods.
    """
    namespace = f"{NAMESPACE}{secrets.token_hex(3)}"
    try:
        opened = await asyncio.gather(*(_open(session, namespace, node, role) for node in nodes for role in POD_ROLES))
        pods = [pod for pod, _ in opened]
        ports = {pod.node: probe.node_echo_port for pod, probe in opened if probe.node_echo_port}
        hosts = [_host_peer(node, ports.get(node.name, 0)) for node in nodes]
        if len(nodes) > 1 and (closed := [host.node for host in hosts if not host.tcp_port]):
            inform(f"TCP to {join_few(closed)} is not tested: the node's health check port is already in use")
        exposures: Sequence[ProbeService] = ()
        with _warn_on_failure("Services are not tested"):
            exposures = await _await_shielded(create_services(session, namespace, pods))
        drops, listening = DropCollector(), asyncio.Event()
        async with in_background(drops.collect(session, namespace, listening)):
            await listening.wait()
            yield ConnectivityTest(session, namespace, (*pods, *hosts, *world), drops, exposures)
    finally:
        if not keep:
            await _await_shielded(clean_up(session, namespace, [node.name for node in nodes]))


async def _await_shielded(work: Awaitable[T]) -> T:
    """Await work that would leave objects behind if interrupted. A first cancellation waits for
    it.
    """
    working = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(working)
    except asyncio.CancelledError:
        await asyncio.gather(working, return_exceptions=True)
        raise


async def _open(session: Session, namespace: str, node: Node, role: Role) -> tuple[Peer, Probe]:
    is_server = role is Role.SERVER
    labels = {"role": role.value} | ({NODE_LABEL: node.name} if is_server else {})
    request = OpenProbe(namespace, f"{role}-{node.name}", labels, node_listens=is_server)
    probe = await session.call_node(node.name, probes.AGENT_PROBE_OPEN, request)
    addresses = tuple(filter(None, (probe.ipv4, probe.ipv6)))
    return Peer(role, addresses, node.name, f"{request.namespace}/{request.name}"), probe


def _host_peer(node: Node, tcp_port: int) -> Peer:
    addresses = tuple(filter(None, (node.ipv4, node.ipv6)))
    return Peer(Role.NODE, addresses, node.name, tcp_port=tcp_port, has_host_firewall=node.has_host_firewall)


async def clean_up(session: Session, namespace: str, nodes: Sequence[NodeName]) -> None:
    """Remove the test pods, policies and Services of a namespace, and print any failures."""
    for node in nodes:
        with _warn_on_failure(f"failed to remove the test pods on {node}, which expire in two minutes"):
            await session.call_node(node, probes.AGENT_PROBE_CLOSE, CloseProbes(namespace))
    with _warn_on_failure(f"failed to delete the policies in namespace {namespace}"):
        await delete_policies(session, {namespace})
    with _warn_on_failure(f"failed to delete the Services in namespace {namespace}"):
        await delete_services(
            session, [name for name in await session.read(SERVICES) if name.startswith(f"{namespace}/")]
        )


async def delete_policies(session: Session, namespaces: set[str]) -> None:
    """Remove all policies of some namespaces."""
    keys = tuple(key for key in await session.read(POLICIES) if key.split("/")[1] in namespaces)
    if keys:
        await session.change(POLICY_DELETE, DeletePolicies(keys, author=session.person))


async def remove_leftovers(session: Session) -> None:
    """Remove the policies and Services of killed tests, which are recognised by having no pods."""

    async def abandoned(namespaces: set[str]) -> set[str]:
        return {
            each for each in namespaces if each.startswith(NAMESPACE) and not await session.endpoints(namespace=each)
        }

    found = {key.split("/")[1] for key in await session.read(POLICIES)}
    await delete_policies(session, await abandoned(found))
    with suppress(Unavailable):  # reported when this test creates its own
        ours = [name for name in await session.read(SERVICES) if name.startswith(NAMESPACE)]
        gone = await abandoned({name.partition("/")[0] for name in ours})
        await delete_services(session, [name for name in ours if name.partition("/")[0] in gone])


@contextmanager
def _warn_on_failure(consequence: str) -> Iterator[None]:
    try:
        yield
    except (Refused, Unavailable) as error:
        inform(f"{consequence}: {error}")


# Creates temporary Services for the server pods of ``cilia connectivity test``.


async def create_services(session: Session, namespace: str, pods: Sequence[Peer]) -> list[ProbeService]:
    """Give each server a NodePort Service of its own, and wait until the nodes have them.

    A node that does not have them in time is no error here: its connections fail in the test.

    Raises:
        Refused, Unavailable: The loadbalancer service refused them, or does not respond.
    """
    servers = {f"server-{number}": pod for number, pod in enumerate(pods) if pod.role is Role.SERVER}
    text = join_documents(_build_manifest(name, server) for name, server in servers.items())
    request = ApplyServices(text, "the connectivity test", namespace, author=session.person)
    changed = await session.change(LOADBALANCER_APPLY, request)
    await await_realised(session, changed.revision, WAIT_SECONDS, keys=keys_of(changed), owner="loadbalancer")
    rows = await session.read(SERVICES)
    if any(f"{namespace}/{name}" not in rows for name in servers):
        raise Unavailable(
            "loadbalancer", f"the test's Services were not published to the nodes within {WAIT_SECONDS:g} s"
        )
    found = ((server, rows[f"{namespace}/{name}"]) for name, server in servers.items())
    return [ProbeService(server, row.cluster_ips, row.ports[0].node_port) for server, row in found]


async def delete_services(session: Session, names: Collection[str]) -> None:
    """Delete Services by ``namespace/name``.

    Raises:
        Refused, Unavailable: The loadbalancer service refused, or does not respond.
    """
    if names:
        request = DeleteServices(tuple(f"{ServiceSpec.kind}/{name}" for name in names), session.person)
        await session.change(LOADBALANCER_DELETE, request)


def _build_manifest(name: str, server: Peer) -> str:
    spec = {
        "type": "NodePort",
        "ipFamilyPolicy": "PreferDualStack",
        "selector": {"role": Role.SERVER, NODE_LABEL: server.node},
        "ports": [{"port": WEB_PORT[1]}],
    }
    return json.dumps({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
