"""Runs the gateway resolver on manifests, without a cluster."""

from cilia.model.balancing.parse import parse_objects
from cilia.model.gateway.facts import read_ports
from cilia.model.gateway.inputs import GatewaySettings, SecretFacts, ServiceFacts
from cilia.model.gateway.matching.decision import Part
from cilia.model.gateway.objects import GatewayObject
from cilia.model.gateway.resolver import Resolver


def feed(resolver: Resolver, text: str, *, is_imported: bool = True) -> None:
    """Give a resolver the objects and Services of a text. Only imported objects have an age."""
    for found in parse_objects(text, is_imported=is_imported):
        spec: object = found.spec
        if isinstance(spec, GatewayObject):
            resolver.put(spec)
        elif found.spec.kind == "Service":
            resolver.set_service(f"{found.spec.namespace}/{found.spec.name}", ServiceFacts(read_ports(found.document)))


def resolve(text: str) -> Resolver:
    """Resolve a text whose secrets are all usable. With a GatewayClass, it counts as imported."""
    resolver = Resolver(GatewaySettings(), find_secret=lambda _: SecretFacts())
    feed(resolver, text, is_imported="GatewayClass" in text)
    resolver.flush()
    return resolver


def parts_of(resolver: Resolver, gateway: str) -> dict[str, Part]:
    """Return a gateway's parts by name."""
    return {key.name: part.value for key, part in resolver.parts.items() if key.gateway == gateway}
