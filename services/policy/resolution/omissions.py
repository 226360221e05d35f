"""Explains what the policies leave out (:mod:`cilia.model.policy.reduction`). No I/O."""

from collections.abc import Mapping

from msgspec.structs import replace

from cilia.contracts.explanations import Explained, Side
from cilia.contracts.tables import policy_name
from cilia.model.policy.language.left_out import LEFT_OUT, read_annotation
from services.policy.resolution.stored import StoredPolicy


def with_omissions(explained: Explained, stored: Mapping[str, StoredPolicy]) -> Explained:
    """Add a note for each deciding or isolating policy that replaces a refused one."""

    def annotate(side: Side) -> Side:
        keys = sorted({*side.isolated_by, *(each.policy for each in side.rules)} & stored.keys())
        marks = ((key, read_annotation(stored[key].row.document, LEFT_OUT)) for key in keys)
        notes = (f"{policy_name(key)} is partly enforced: {text}" for key, text in marks if text)
        return replace(side, notes=(*side.notes, *notes))

    return replace(explained, egress=annotate(explained.egress), ingress=annotate(explained.ingress))
