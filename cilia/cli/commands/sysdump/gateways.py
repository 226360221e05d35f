"""Adds the state of gateways to a sysdump. Their tables name Secrets, but contain no keys."""

from typing import Any

from cilia.cli.commands.sysdump.collection import Collection
from cilia.client.data import as_data
from cilia.client.gateways.state import Gateways, GatewaysUnsupported
from cilia.client.session import Session


async def collect_gateways(session: Session, collection: Collection) -> None:
    """Add the status of all objects, and each gateway's configuration and replicas."""
    state = await collection.read("gateways", _read_state(session))
    if state and state.statuses:
        collection.put("gateways/status.json", state.statuses)
        for gateway in state.workloads:
            await collection.add(f"gateways/{gateway}.json", _read_gateway(state, gateway))


async def _read_state(session: Session) -> Gateways | None:
    try:
        return await Gateways.read(session)
    except GatewaysUnsupported:
        return None


async def _read_gateway(state: Gateways, gateway: str) -> dict[str, object]:
    parts = _without_values(as_data((await state.read_parts([gateway]))[gateway]))
    return {"summary": state.summarize(gateway), "replicas": await state.read_replicas(gateway), "parts": parts}


def _without_values(data: Any) -> Any:
    """Drop the values of headers and query parameters, because routes may set or require tokens."""
    match data:
        case {"set": replaced, "add": added}:
            return {**data, "set": [*dict(replaced)], "add": [*dict(added)]}
        case {"name": name, "value": _, "type": kind}:
            return {"name": name, "type": kind}
        case dict():
            return {key: _without_values(each) for key, each in data.items()}
        case list():
            return [*map(_without_values, data)]
        case _:
            return data
