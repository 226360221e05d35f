"""Gives a policy a second name while another source or file has its own, so that both apply."""

from hashlib import blake2b
from typing import Final

from cilia.manifests.documents import Value
from cilia.model.policy.language.cluster_policy import KCNP
from cilia.model.policy.language.left_out import ORIGINAL_NAME
from cilia.model.policy.language.parse import CCNP, CIDR_GROUP, CNP, NP
from cilia.model.policy.reduction.values import fields_of

_KEPT_CHARACTERS: Final = 230
"""Leaves space for the suffix in the longest valid name."""


def second_key(key: str, place: str) -> str:
    """Return the second key of a policy or CIDR group; empty for other kinds.

    Args:
        place: Tells this definition from the others that have the same key.
    """
    if key.partition("/")[0] not in (CNP, CCNP, KCNP, NP, CIDR_GROUP):
        return ""
    scope, _, name = key.rpartition("/")
    digest = blake2b(f"{key} {place}".encode(errors="replace"), digest_size=4).hexdigest()
    return f"{scope}/{name[:_KEPT_CHARACTERS].rstrip('.-')}.conflict-{digest}"


def rename(source: Value, key: str) -> Value:
    """Return an object with the name in ``key``, and with its own name in an annotation."""
    body = fields_of(source)
    metadata = fields_of(body["metadata"])
    annotations = fields_of(metadata.get("annotations")) | {ORIGINAL_NAME: metadata["name"]}
    return {**body, "metadata": {**metadata, "name": key.rpartition("/")[2], "annotations": annotations}}
