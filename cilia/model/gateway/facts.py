"""Extracts the resolver's facts from stored Services."""

import json

from cilia.model.gateway.inputs import PortFacts


def read_ports(document: str) -> tuple[PortFacts, ...]:
    """Return the ports in the JSON of a valid Service."""
    return tuple(
        PortFacts(each["port"], each.get("name") or "", each.get("protocol") or "TCP", each.get("appProtocol") or "")
        for each in json.loads(document)["spec"].get("ports") or ()
    )
