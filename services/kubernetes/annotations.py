"""Warns about Cilium annotations on pods, namespaces and nodes that have no effect in Cilia."""

import logging
from collections.abc import Iterable
from functools import lru_cache

from cilia.model.policy.language.warnings import is_cilium_annotation

log = logging.getLogger(__name__)


def warn_of_annotations(kind: str, keys: Iterable[str] | None) -> None:
    """Log each annotation under a prefix of Cilium or Cilia, once for a kind of object."""
    for key in filter(is_cilium_annotation, keys or ()):
        _warn_once(kind, key)


@lru_cache(maxsize=1024)
def _warn_once(kind: str, key: str) -> None:
    log.warning("a %s has the annotation %s, which has no effect in Cilia", kind, key)
