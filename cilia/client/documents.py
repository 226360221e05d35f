"""Divides a text with objects of any kinds among the components that store them. No I/O."""

import logging

from cilia.contracts.kinds import KINDS, kind_of
from cilia.manifests.documents import Field
from cilia.model.balancing.manifests import ServiceManifests
from cilia.model.policy.language.manifests import Manifests, PolicyManifests
from cilia.runtime.errors import BadInput

log = logging.getLogger(__name__)


class _Documents(Manifests[str]):
    noun = "Cilia object"
    kinds = KINDS

    def parse(self, at: Field) -> tuple[str, str]:
        is_policy = at.mapping().require("kind").one_of(tuple(KINDS)) in PolicyManifests.kinds
        reader: PolicyManifests | ServiceManifests = (PolicyManifests if is_policy else ServiceManifests)(
            self.namespace
        )
        key, parsed = reader.parse(at)
        return key, parsed.document

    def is_foreign(self, kind: str) -> bool:
        return False


def split_by_owner(text: str, namespace: str) -> dict[str, str]:
    """Return a ``List`` in JSON for each component that stores some of the text's objects.

    Raises:
        BadInput: The text has no object, or an object is invalid or of an unknown kind.
    """
    found, owned = _Documents(namespace), dict[str, list[str]]()
    found.read("text", text)
    if found.errors or not found.objects:
        raise BadInput("apply", "; ".join(map(str, found.errors)) or "the text has no objects")
    for warning in found.warnings:
        log.warning("%s", warning)
    for key, document in found.objects.items():
        owned.setdefault(KINDS[kind_of(key)].owner, []).append(document)
    return {owner: f'{{"kind":"List","items":[{",".join(documents)}]}}' for owner, documents in owned.items()}
