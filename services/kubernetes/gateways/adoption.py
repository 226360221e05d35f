"""Takes over the Service that Cilium has created for a Gateway or an Ingress."""

from contextlib import suppress
from typing import Final

from cilia.model.balancing.backends import SERVICE_NAME
from services.kubernetes.api.client import Request
from services.kubernetes.api.errors import NotFound
from services.kubernetes.api.resources import ENDPOINT_SLICES, Resource
from services.kubernetes.api.writer import Writer
from services.kubernetes.gateways.managed import gateway_of, metadata_of
from services.kubernetes.gateways.merging import Json

ENDPOINTS: Final = Resource("v1", "Endpoints", "endpoints")
DUMMY_ADDRESS: Final = "192.192.192.192"
"""The only endpoint of Cilium's Service. It is a public address, so it must get no traffic."""


def may_adopt(service: Json, gateway: str, source: str) -> bool:
    """Return True if Cilia or Cilium has created a Service for this gateway."""
    about = service["metadata"]
    if gateway_of(service) == gateway:
        return True
    if service["spec"].get("selector"):
        return False
    if not source:
        return "cilium.io/ingress" in about.get("labels", {})
    owners = about.get("ownerReferences", ())
    return any(f"{each['kind']}/{about['namespace']}/{each['name']}" == source for each in owners)


async def delete_dummy_endpoints(api: Writer, gateway: str) -> None:
    """Delete Cilium's endpoint of a Service. Older versions wrote Endpoints, newer ones a slice."""
    namespace, _, name = gateway.partition("/")
    found = await api.client.find(Request("GET", ENDPOINTS.path(gateway)), gateway, Json) or {}
    if any(each["ip"] == DUMMY_ADDRESS for part in found.get("subsets", ()) for each in part.get("addresses", ())):
        await api.delete(ENDPOINTS, metadata_of(found))
    request = Request("GET", ENDPOINT_SLICES.path(f"{namespace}/"), {"labelSelector": f"{SERVICE_NAME}={name}"})
    for item in (await api.client.call(request, Json)).get("items") or ():
        if any(DUMMY_ADDRESS in each["addresses"] for each in item.get("endpoints") or ()):
            with suppress(NotFound):  # the mirror of Endpoints is deleted with them
                await api.delete(ENDPOINT_SLICES, metadata_of(item))
