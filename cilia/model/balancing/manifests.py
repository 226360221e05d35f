"""Reads load-balancing objects from manifest files that may contain other kinds too."""

from difflib import get_close_matches

from cilia.contracts.service_objects import ServiceObject
from cilia.manifests.documents import Field
from cilia.model.balancing.parse import KINDS, parse_object
from cilia.model.policy.language.manifests import Manifests


class ServiceManifests(Manifests[ServiceObject]):
    """The load-balancing objects in a set of manifest files."""

    noun = "service"
    kinds = KINDS

    def parse(self, at: Field) -> tuple[str, ServiceObject]:
        """Parse one load-balancing object, and return its key and the object."""
        found = parse_object(at, self.namespace)
        return found.spec.key, found

    def is_foreign(self, kind: str) -> bool:
        """Return True for an unrelated kind, such as ServiceAccount, that is not a likely typo."""
        own = (name.lower() for name, each in KINDS.items() if not each.feature)  # MCPRoute is no typo
        return not get_close_matches(kind.lower(), own, 1, 0.85)
