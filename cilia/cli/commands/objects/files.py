"""Reads files that mix objects of all kinds."""

import argparse
from typing import Any

from cilia.cli.commands.objects.stores import STORES
from cilia.cli.commands.service.gateway_objects import read_own_files
from cilia.contracts.kinds import KINDS, OWNERS, kind_of
from cilia.manifests.documents import Field
from cilia.model.policy.language.manifests import Manifests

Objects = dict[str, dict[str, Any]]
"""Owner -> key -> the object as that owner's parser returns it. No owner is without objects."""


class MixedManifests(Manifests[object]):
    """Objects of all kinds that Cilia stores."""

    noun = "Cilia object"
    kinds = KINDS

    def parse(self, at: Field) -> tuple[str, object]:
        """Read an object with the parser of its kind."""
        at.document.name = ""
        kind = KINDS[at.mapping().require("kind").one_of(tuple(KINDS))]
        return STORES[kind.owner].manifests(self.namespace).parse(at)

    def is_foreign(self, kind: str) -> bool:
        """Return True if the kind does not look like a misspelling of any of Cilia's kinds."""
        return all(each.manifests().is_foreign(kind) for each in STORES.values())


def read_objects(arguments: argparse.Namespace, *, allow_unenforced: bool = True) -> Objects:
    """Read and validate the objects of ``-f``; return none if there is no ``-f``."""
    manifests = MixedManifests(arguments.namespace or "default", allow_unenforced, arguments.strict)
    objects: Objects = {owner: {} for owner in OWNERS}
    only_stored = arguments.noun in ("get", "delete")
    for key, each in read_own_files(arguments, manifests, only_stored=only_stored).items() if arguments.files else ():
        objects[KINDS[kind_of(key)].owner][key] = each
    return {owner: found for owner, found in objects.items() if found}
