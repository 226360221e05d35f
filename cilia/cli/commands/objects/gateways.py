"""The further columns of ``cilia get`` for Gateways, routes and Ingresses."""

from collections.abc import Sequence
from typing import Final

from cilia.cli.commands.objects.stored import StoredObject
from cilia.client.gateways.state import hosts_of, problems_of
from cilia.client.session import Session
from cilia.contracts.gateways import GATEWAY_STATUS, GatewayObjectStatus
from cilia.contracts.kinds import KINDS

KINDS_WITH_STATUS: Final = frozenset(
    {
        "Gateway",
        "GatewayClass",
        "ListenerSet",
        "Ingress",
        "BackendTLSPolicy",
        *(name for name in KINDS if name.endswith("Route")),
    }
)
GATEWAY_COLUMNS: Final = ("hosts", "served at", "status")


async def describe_objects(session: Session, objects: Sequence[StoredObject]) -> list[tuple[str, ...]]:
    """Return the cells of GATEWAY_COLUMNS for each object."""
    statuses = await session.try_lookup("the status of the objects", session.read(GATEWAY_STATUS))
    return [
        (
            ",".join(sorted(hosts_of(each.document) - {""})) or "-",
            *(("-", "unknown") if statuses is None else _describe_status(statuses.get(each.key))),
        )
        for each in objects
    ]


def _describe_status(status: GatewayObjectStatus | None) -> tuple[str, str]:
    if status is None or not (status.conditions or status.parents or status.gateways):
        return "-", "not served by Cilia"
    return ",".join(status.addresses or status.gateways) or "-", next(problems_of(status), "ok")
