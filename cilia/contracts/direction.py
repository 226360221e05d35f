"""The policy directions, ingress and egress, as seen from the pod that a policy applies to."""

from enum import StrEnum


class Direction(StrEnum):
    """Direction of a packet or a rule, as seen from the endpoint."""

    INGRESS = "ingress"
    EGRESS = "egress"

    @classmethod
    def of(cls, egress: bool) -> "Direction":
        """Return EGRESS if ``egress`` is true, otherwise INGRESS."""
        return cls.EGRESS if egress else cls.INGRESS
