"""What other features exchange with the BGP subsystem. It outlives a restart of either side."""

from collections.abc import Callable, Sequence

from cilia.kernel.bird.config import Session
from cilia.runtime.concurrency.notify import Signal
from services.agent.features.bgp.desired import EgressRoute


class BgpExchange:
    """BGP's sessions, and the routes of the egress gateway.

    Attributes:
        sessions_resolved: Emitted with all sessions, before the speaker gets them.
        egress_routes: The floating egress addresses. None keeps the routes of the previous agent.
        why_unadvertised: Returns why no peer gets a route, or an empty string. BGP sets it.
    """

    def __init__(self) -> None:
        self.sessions_resolved = Signal[list[Session]]()
        self.egress_routes: Sequence[EgressRoute] | None = ()
        self.egress_changed = Signal[[]]()
        self.why_unadvertised: Callable[[EgressRoute], str] = lambda _: "BGP has not started"

    def set_egress_routes(self, routes: Sequence[EgressRoute] | None) -> None:
        """Replace the floating egress addresses. None keeps whatever routes exist."""
        if routes != self.egress_routes and not (routes is None and self.egress_routes):
            self.egress_routes = routes
            self.egress_changed.emit()
