"""The two directions of policy, seen from the endpoint for which it is enforced."""

from enum import StrEnum


class Direction(StrEnum):
    """Direction of a packet or a rule, as seen from the endpoint."""

    INGRESS = "ingress"
    EGRESS = "egress"

    @classmethod
    def of(cls, egress: bool) -> "Direction":
        """Return EGRESS if ``egress`` is true, otherwise INGRESS."""
        return cls.EGRESS if egress else cls.INGRESS
