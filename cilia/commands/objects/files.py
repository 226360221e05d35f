"""Reads files that mix policies with Services and related objects."""

import argparse
from typing import NamedTuple

from cilia.balancing.manifests import ServiceManifests
from cilia.commands.policy.files import read_files
from cilia.contracts.service_objects import ServiceObject
from cilia.policy.language.documents import Field
from cilia.policy.language.manifests import Manifests, PolicyManifests
from cilia.policy.language.parse import ParsedPolicy


class Objects(NamedTuple):
    """Objects by key, grouped by the component that stores them."""

    policies: dict[str, ParsedPolicy]
    services: dict[str, ServiceObject]


class MixedManifests(Manifests[ParsedPolicy | ServiceObject]):
    """Objects of all kinds that Cilia stores."""

    noun = "Cilia object"
    kinds = (*PolicyManifests.kinds, *ServiceManifests.kinds)

    def parse(self, at: Field) -> tuple[str, ParsedPolicy | ServiceObject]:
        """Read an object with the parser of its kind."""
        at.document.name = ""
        kind = at.mapping().require("kind").one_of(self.kinds)
        if kind in ServiceManifests.kinds:
            return ServiceManifests(self.namespace).parse(at)
        return PolicyManifests(self.namespace).parse(at)

    def is_foreign(self, kind: str) -> bool:
        """Return True if the kind does not look like a misspelling of any of Cilia's kinds."""
        return PolicyManifests().is_foreign(kind) and ServiceManifests().is_foreign(kind)


def read_objects(arguments: argparse.Namespace, *, allow_unenforced: bool = True) -> Objects:
    """Read and validate the objects of ``-f``; return none if there is no ``-f``."""
    manifests = MixedManifests(arguments.namespace or "default", allow_unenforced, arguments.strict)
    found = read_files(arguments, manifests) if arguments.files else {}
    return Objects(
        {key: each for key, each in found.items() if isinstance(each, ParsedPolicy)},
        {key: each for key, each in found.items() if isinstance(each, ServiceObject)},
    )
