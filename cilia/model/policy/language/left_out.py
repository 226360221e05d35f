"""The marks of a policy that stands in for a refused one (:mod:`cilia.model.policy.reduction`)."""

import json
from typing import Final

LEFT_OUT: Final = "cilia.io/left-out"
"""Annotation that says how the policy differs from its source, and why."""
REDUCED_FROM: Final = "cilia.io/reduced-from"
"""Annotation with a digest that changes with the source."""
ORIGINAL_NAME: Final = "cilia.io/original-name"
"""Annotation of a policy that is stored under a second name, because its own name is taken."""
DENY_ONLY: Final = "denyOnly"
"""Field of a reduced CIDR group that only deny rules select. Releases that do not know the field
find the group unreadable, which has the same effect.
"""


def read_annotation(document: str, annotation: str) -> str:
    """Return one of these annotations of a stored document, or the empty string."""
    try:
        return str(json.loads(document)["metadata"]["annotations"][annotation]) if annotation in document else ""
    except (ValueError, LookupError, TypeError, RecursionError):
        return ""
