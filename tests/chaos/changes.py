"""Changes policies and pods during a chaos run, and retries each change until it succeeds."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.namespaces import delete_namespace
from cilia.cli.localcluster.pod import Pod, create_pod
from cilia.contracts.agent import EndpointReference, LocalEndpoint
from cilia.contracts.messages import Empty
from cilia.runtime.errors import Failure
from laboratory.policies import Policies
from tests.chaos.journal import Journal, Violation
from tests.chaos.policies import NAMESPACE, policy_text
from tests.chaos.schedule import Place
from tests.chaos.world import Client, Role, Rule, World

RETRY_SECONDS: Final = 0.5

T = TypeVar("T")


class Pursuit(Generic[T]):
    """Pursuit of the newest value that is wanted of one thing.

    Args:
        carry_out: Makes it so; returns whether that is done.
    """

    def __init__(self, carry_out: Callable[[T], Awaitable[bool]], value: T) -> None:
        self._carry_out = carry_out
        self._wanted = value
        self._news = asyncio.Event()
        self.idle = True

    def want(self, value: T) -> None:
        """Have another value pursued from now on."""
        self._wanted, self.idle = value, False
        self._news.set()

    async def run(self) -> None:
        """Pursue, until cancelled."""
        while True:
            await self._news.wait()
            self._news.clear()
            while not await self._carry_out(self._wanted):  # noqa: ASYNC110 - nobody says when it will succeed
                await asyncio.sleep(RETRY_SECONDS)
            self.idle = not self._news.is_set()


@dataclass(frozen=True, slots=True)
class Changes:
    """Changes of one cluster; the world hears what is certain of each."""

    cluster: LocalCluster
    world: World
    journal: Journal

    async def admit(self, group: int, rule: Rule) -> bool:
        """Have a rule for a group's server stored; returns whether it surely is."""
        fact, policies = self.world.rules[group], Policies(self.cluster)
        before, restores = fact.stored, self.world.restores
        fact.ask(rule)
        if rule is Rule.ALL:
            run = await asyncio.to_thread(policies.cilia, "policy", "delete", "--wait", f"{NAMESPACE}/group-{group}")
        else:
            text = policy_text(group, rule)
            run = await asyncio.to_thread(policies.cilia, "policy", "apply", "-f", "-", "--wait", text=text)
        said = run.stderr.strip().rpartition("\n")[2]
        self.journal.note(f"group {group} admits {rule}: {run.returncode}, {said}")
        if restores != self.world.restores:
            return False  # the response may be about the data that etcd has lost
        if run.returncode == 0:
            self.world.acknowledge(group, rule)
        elif "NOT in effect yet" in run.stderr:
            fact.accept(rule)
        else:
            return rule is Rule.ALL and "no policy" in run.stderr and Rule.ALL in before
        return True

    async def place(self, client: Client, place: Place | None) -> bool:
        """Have a client's pod at a place, in a role, or nowhere; returns whether that is done."""
        try:
            if client.node and (client.pod is None or place is None or place.node != client.node):
                await self._withdraw(client)
            if place is not None and client.pod is None:
                await self._create(client, place)
            elif place is not None and client.role.stored != {place.role}:
                await self._relabel(client, place.role)
        except Failure as failure:
            self.journal.note(f"{client.name}: {failure}")
            return False
        return True

    async def _withdraw(self, client: Client) -> None:
        """Disconnect a client's pod, also one of which nobody knows whether it was connected."""
        client.pod = None
        client.role.ask(Role.UNKNOWN)
        reference = EndpointReference(namespace=NAMESPACE, name=client.name)
        await asyncio.to_thread(self.cluster.agent_call, client.node, "endpoint-delete", reference, Empty)
        await asyncio.to_thread(delete_namespace, self.cluster.layout.pod_namespace(NAMESPACE, client.name))
        client.node = ""

    async def _create(self, client: Client, place: Place) -> None:
        client.node = place.node
        labels = self._labels(client, place.role)
        pod = await asyncio.to_thread(create_pod, self.cluster.layout, place.node, NAMESPACE, client.name, labels, {})
        self._enforce(client, place.role, pod.endpoint)
        self._check_addresses(client, pod)
        client.pod = pod

    async def _relabel(self, client: Client, role: Role) -> None:
        assert client.pod is not None
        client.role.ask(role, Role.UNKNOWN)
        await asyncio.to_thread(client.pod.relabel, self._labels(client, role))
        self._enforce(client, role, client.pod.endpoint)

    def _labels(self, client: Client, role: Role) -> dict[str, str]:
        return {"role": role.value, "client": f"group-{client.group}"}

    def _enforce(self, client: Client, role: Role, endpoint: LocalEndpoint) -> None:
        """Take a pod's role for certain, as far as the nodes that name it had it in force."""
        client.role.enforce(role, *(() if endpoint.known_everywhere else (Role.UNKNOWN,)))
        client.role.accept(role)
        self.journal.note(
            f"{client.name} is {role} on {client.node}: {' '.join(filter(None, (endpoint.ipv4, endpoint.ipv6)))}"
        )

    def _check_addresses(self, client: Client, pod: Pod) -> None:
        others = [each.pod for each in self.world.clients if each.pod is not None and each is not client]
        for other in (*others, *self.world.servers.values()):
            if shared := {*pod.addresses} & {*other.addresses}:
                raise Violation(f"{pod.name} on {pod.node} and {other.name} on {other.node} both have {shared}")
