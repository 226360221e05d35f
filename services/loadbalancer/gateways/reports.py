"""Decides whether a gateway is programmed, and reads the problems out of statuses. No I/O."""

import zlib
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.json import encode
from msgspec.structs import replace

from cilia.bus.rpc.node_poll import summarize_reasons
from cilia.contracts.announcements import Condition
from cilia.contracts.gateway_routes import Pairs
from cilia.contracts.gateways import GatewayListener, GatewayObjectStatus, GatewayReplicas
from cilia.contracts.ids import NodeName
from cilia.contracts.kinds import kind_of
from cilia.runtime.errors import Failure

GRACE_SECONDS: Final = 30.0
"""Time for an agent's restart or a replica's start, before the status reports it."""
MAX_REFUSED: Final = 256
MAX_REASON_LENGTH: Final = 512
NO_REPLICA: Final = "no replica is ready"
PROGRAMMED: Final = "Programmed"
_PENDING: Final = Condition(PROGRAMMED, False, "Pending", "the replicas have not confirmed the changed listeners yet")
_MAY_BE_UNUSED: Final = ("GatewayClass", "BackendTLSPolicy")


class Report(Struct, frozen=True, omit_defaults=True):
    """What a gateway's replicas serve. It is in etcd, so that all loadbalancers agree on it."""

    is_programmed: bool = False
    obstacle: str = ""
    """What is wrong. A programmed gateway may still lack some of its replicas."""
    refused: Pairs = ()
    listeners: tuple[int, ...] = ()
    """Digests of the listeners that the replicas have confirmed."""


class ReplicaPod(NamedTuple):
    """A replica's pod. It is active if the gateway's Service sends new connections to it."""

    node: NodeName
    name: str
    is_active: bool


def digest_of(listener: GatewayListener) -> int:
    """Return a number that changes with a listener."""
    return zlib.crc32(encode(listener))


@dataclass(slots=True)
class Survey:
    """The state of a gateway's replicas at one moment.

    Attributes:
        serving: The nodes of the active replicas that have the current configuration.
        late: The nodes whose active replicas may lack it, with the reasons.
        starting: The nodes of replicas that lack it but get no traffic, with the reasons.
        shortage: Why there are too few replicas, if there are.
    """

    serving: list[NodeName] = field(default_factory=list)
    late: dict[NodeName, str] = field(default_factory=dict)
    starting: dict[NodeName, str] = field(default_factory=dict)
    refused: dict[str, str] = field(default_factory=dict)
    shortage: str = ""

    @classmethod
    def of(
        cls, pods: Collection[ReplicaPod], responses: Mapping[NodeName, GatewayReplicas | Failure], sequence: int
    ) -> "Survey":
        """Evaluate the nodes' responses about a sequence of the gateway's shard."""
        survey = cls()
        for pod in sorted(pods):
            response, obstacle = responses[pod.node], "its agent does not know it"
            if isinstance(response, Failure):
                obstacle = "its agent does not respond"
            elif found := next((each for each in response.replicas if each.pod.rpartition("/")[2] == pod.name), None):
                if found.is_draining:
                    continue
                obstacle = found.obstacle or ("" if found.sequence >= sequence else "it lacks the latest configuration")
                if not obstacle:
                    survey.refused |= found.refused
                    survey.serving += [pod.node] if pod.is_active else []
                    continue
            (survey.late if pod.is_active else survey.starting)[pod.node] = (
                f"replica {pod.name}: {obstacle[:MAX_REASON_LENGTH]}"
            )
        return survey

    @property
    def is_served(self) -> bool:
        """Whether every new connection reaches a replica with the current configuration."""
        return bool(self.serving) and not self.late

    @property
    def obstacle(self) -> str:
        """What is wrong; empty if nothing is."""
        reasons = summarize_reasons(self.starting | self.late)
        return "; ".join(reasons) or self.shortage or ("" if self.serving else NO_REPLICA)


def next_report(previous: Report, survey: Survey, listeners: Collection[int], failing_seconds: float) -> Report:
    """Return the report after a survey.

    Args:
        failing_seconds: For how long all surveys have had an obstacle.
    """
    is_overdue = failing_seconds >= GRACE_SECONDS
    if survey.is_served:
        refused = tuple((part, text[:MAX_REASON_LENGTH]) for part, text in sorted(survey.refused.items())[:MAX_REFUSED])
        is_known = previous.is_programmed and bool(previous.obstacle)
        return Report(True, survey.obstacle if is_overdue or is_known else "", refused, tuple(sorted(listeners)))
    if previous.is_programmed and not is_overdue:
        return previous
    return replace(previous, is_programmed=False, obstacle=survey.obstacle)


def describe_problems(key: str, status: GatewayObjectStatus | None) -> list[str]:
    """Return what is wrong with a stored object, apart from its address and its replicas."""
    if status is None:
        return []
    if not (status.conditions or status.parents or status.gateways or kind_of(key) in _MAY_BE_UNUSED):
        return list(status.warnings)  # they say why it attaches to nothing
    found = (text for text, each in _conditions_of(status) if each.is_problem and each.type != PROGRAMMED)
    return list(dict.fromkeys(found))


def describe_unprogrammed(status: GatewayObjectStatus | None) -> list[str]:
    """Return why an object, or one of its listeners, is not programmed."""
    conditions = _conditions_of(status) if status else ()
    return [text for text, each in conditions if each.type == PROGRAMMED and not each.status][:1]


def _conditions_of(status: GatewayObjectStatus) -> Iterator[tuple[str, Condition]]:
    groups = [("", status.conditions), *(("", each.conditions) for each in status.parents)]
    for prefix, conditions in groups + [(f"listener {each.name}: ", each.conditions) for each in status.listeners]:
        yield from ((prefix + (each.message or each.reason), each) for each in conditions)


def with_pending(status: GatewayObjectStatus, listeners: Collection[str]) -> GatewayObjectStatus:
    """Return a status in which some listeners, and so their object, are not programmed yet."""

    def pending(conditions: tuple[Condition, ...]) -> tuple[Condition, ...]:
        return tuple(_PENDING if each.type == PROGRAMMED and each.status else each for each in conditions)

    rows = (
        replace(each, conditions=pending(each.conditions)) if each.name in listeners else each
        for each in status.listeners
    )
    return replace(status, conditions=pending(status.conditions), listeners=tuple(rows))
