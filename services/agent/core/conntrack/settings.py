"""The agent's ``timeouts.*`` settings."""

from msgspec import Struct

from services.agent.base.validation import refuse


class TimeoutConfig(Struct, frozen=True, kw_only=True):
    """Idle times after which conntrack entries expire. Each is at least one second."""

    tcp_seconds: int = 8000
    """Idle timeout of an established TCP connection. It also applies to a tracked flow of any
    protocol that policy now denies.
    """
    tcp_ample_seconds: int = 86_400
    """Idle timeout of an established TCP connection while the conntrack table is less than half
    full, and of one from outside to a Service. It applies only if it exceeds
    ``timeouts.tcp_seconds``.
    """
    syn_seconds: int = 60
    """Idle timeout of a TCP connection that is not established yet."""
    closing_seconds: int = 10
    """Idle timeout of a TCP connection that was closed or reset. A closed connection from outside
    to a Service uses ``timeouts.other_seconds`` instead.
    """
    other_seconds: int = 60
    """Idle timeout of UDP, ICMP and all other flows that are not TCP."""
    crowded_seconds: int = 5
    """Idle timeout of unanswered flows and DNS queries of an endpoint that has reached its
    conntrack quota.
    """

    def __post_init__(self) -> None:
        for name in self.__struct_fields__:
            if getattr(self, name) < 1:
                refuse(f"timeouts.{name}", getattr(self, name), "must be at least 1 second")
