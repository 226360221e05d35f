"""Looks up names on demand: remote pods by address, and policies by cookie."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from cilia.bus import Bus
from cilia.contracts.identity_service import LocatePods, PodsLocated
from cilia.contracts.ids import Identity
from cilia.contracts.inspection import FindIsolation, Isolations
from cilia.contracts.mesh import endpoint_name
from cilia.contracts.policies import NamePolicies, PoliciesNamed
from cilia.contracts.tables import Endpoint
from services.agent.address import number, text
from services.agent.node.asked import Asked

ANSWER_SECONDS = 1.0


class RemotePod(NamedTuple):
    """Pod of another node."""

    row: Endpoint
    labels: tuple[str, ...]


class Subject(NamedTuple):
    """One side of a subject under the policy of a sequence: after a change it is asked for anew."""

    identity: Identity
    egress: bool
    sequence: int


class Directory:
    """Pods and policies, as far as somebody has asked for them lately."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self.pods: Asked[int, RemotePod] = Asked("names of other nodes' pods", self._locate)
        self.policies: Asked[int, str] = Asked("names of policies", self._name)
        self.isolating: Asked[Subject, tuple[str, ...]] = Asked("isolating policies", self._find_isolating)

    async def pods_at(self, addresses: Sequence[str]) -> set[str]:
        """Return ``[cluster/]namespace/name`` of the pods at some addresses, not from memory."""
        found = await self._locate([*map(number, addresses)])
        return {endpoint_name(pod.row) for pod in found.values()}

    async def _locate(self, addresses: Sequence[int]) -> Mapping[int, RemotePod]:
        request = LocatePods(tuple(map(text, addresses)))
        subject = self._bus.subjects.request("identity", "locate")
        answer = await self._bus.request(subject, request, PodsLocated, timeout=ANSWER_SECONDS)
        pods = (RemotePod(row, answer.labels.get(row.identity, ())) for row in answer.endpoints)
        return {number(address): pod for pod in pods for address in (pod.row.ipv4, pod.row.ipv6) if address}

    async def _find_isolating(self, sides: Sequence[Subject]) -> Mapping[Subject, tuple[str, ...]]:
        request = FindIsolation(tuple({side.identity for side in sides}))
        subject = self._bus.subjects.request("policy", "isolation")
        answer = await self._bus.request(subject, request, Isolations, timeout=ANSWER_SECONDS)
        found = ((side, (answer.egress if side.egress else answer.ingress).get(side.identity)) for side in sides)
        return {side: isolation.policies if isolation else () for side, isolation in found}

    async def _name(self, cookies: Sequence[int]) -> Mapping[int, str]:
        subject = self._bus.subjects.request("policy", "names")
        answer = await self._bus.request(subject, NamePolicies(tuple(cookies)), PoliciesNamed, timeout=ANSWER_SECONDS)
        return dict(answer.names)
