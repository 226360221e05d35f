"""Parses the field masks of Hubble requests.

Unknown paths are ignored, so that newer clients work. A path that closely resembles a known one is
rejected, so that a typo does not produce empty flows.
"""

from collections.abc import Sequence
from difflib import get_close_matches
from typing import Final

from google.protobuf.field_mask_pb2 import FieldMask

from cilia.contracts.names import suggest
from cilia.flows.hubble.schema import message_class
from cilia.runtime.errors import BadInput

MIN_SIMILARITY: Final = 0.85
CLIENT_DEFAULT: Final = frozenset(
    (
        *("time", "verdict", "ethernet", "IP", "l4", "l7", "Type", "node_name", "event_type", "is_reply", "Summary"),
        *(
            end + part
            for end in ("source", "destination")
            for part in (".identity", ".namespace", ".pod_name", "_service")
        ),
    )
)
"""The default mask of the ``hubble`` client 1.19, apart from ``ip_trace_id``."""
VERDICT_FIELDS: Final = (
    *("traffic_direction", "policy_match_type"),
    *("egress_allowed_by", "egress_denied_by", "ingress_allowed_by", "ingress_denied_by"),
)
"""Fields that this client prints but does not request. Without them, every verdict would read
``policy-verdict:none TRAFFIC_DIRECTION_UNKNOWN``.
"""


def read_mask(paths: Sequence[str]) -> FieldMask | None:
    """Return a mask of the known paths, or None to select all fields.

    Raises:
        BadInput: A path is mistyped, or none of the paths is known.
    """
    known = [*filter(_is_known, paths)]
    if paths and not known:
        raise BadInput("field_mask", f"flows have no field {paths[0]!r}")
    if {*known} - {"ip_trace_id"} == CLIENT_DEFAULT:
        known += VERDICT_FIELDS
    return FieldMask(paths=known) if known else None


def _is_known(path: str) -> bool:
    fields = message_class("flow.Flow").DESCRIPTOR.fields_by_name
    for name in path.split("."):
        if fields is None:
            raise BadInput("field_mask", f"{path!r} selects a subfield of a list or a scalar")
        if name not in fields:
            if get_close_matches(name.lower(), map(str.lower, fields), 1, MIN_SIMILARITY):
                raise BadInput("field_mask", f"flows have no field {path!r}{suggest(name, fields)}")
            return False
        field = fields[name]
        fields = field.message_type.fields_by_name if field.message_type and field.has_presence else None
    return True
