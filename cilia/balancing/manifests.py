"""Services, slices and pools in files that may hold other objects, too."""

from difflib import get_close_matches

from cilia.balancing.parse import KINDS, parse_object
from cilia.contracts.service_objects import ServiceObject
from cilia.policy.language.documents import Field
from cilia.policy.language.manifests import Manifests


class ServiceManifests(Manifests[ServiceObject]):
    """Objects of load balancing in files."""

    noun = "service"
    kinds = KINDS

    def parse(self, at: Field) -> tuple[str, ServiceObject]:
        """Read a service, a slice or a pool."""
        found = parse_object(at, self.namespace)
        return found.spec.key, found

    def is_foreign(self, kind: str) -> bool:
        """Tell whether a kind is more than a slip away from ours, as ServiceAccount is."""
        return not get_close_matches(kind.lower(), map(str.lower, KINDS), 1, 0.85)
