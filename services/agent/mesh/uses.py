"""Uses that a node has for other clusters, which count once the mesh is too large to hear whole."""

from collections.abc import Callable, Iterable, Sequence

from cilia.abi.enums import DropReason
from cilia.abi.structs import Event
from cilia.contracts.flow_events import Flow
from cilia.contracts.ids import Identity
from services.agent.address import unpacked
from services.agent.balancer.directory import ServiceDirectory, ServiceView
from services.agent.flows.reader import Sink
from services.agent.ipcache.peers import PeerAddresses
from services.agent.mesh.hearing import Hearing


class Uses:
    """Listener to policy, services and drops; until the mesh is large it costs them nothing.

    Args:
        sinks: Takers of the node's events.
        changed: Called when there is a use for another cluster.
    """

    def __init__(
        self,
        hearing: Hearing,
        peers: PeerAddresses,
        services: ServiceDirectory,
        sinks: list[Sink],
        changed: Callable[[], None],
    ) -> None:
        self._hearing = hearing
        self._peers = peers
        self._services = services
        self._sinks = sinks
        self._changed = changed
        self._listens = False

    def begin(self) -> None:
        """Note all uses from now on, if the mesh is large."""
        if self._listens or self._hearing.is_small:
            return
        self._listens = True
        self._peers.listeners.append(self._note_peers)
        self._services.listeners.append(self._note_service)
        self._sinks.append(self._note_events)
        self._note_peers(self._peers)
        for name, view in self._services.views.items():
            self._note_service(name, None, view)

    def _note_peers(self, identities: Iterable[Identity]) -> None:
        numbering = self._hearing.numbering
        if numbering and self._hearing.use_identities(identities, numbering.shift):
            self._changed()

    def _note_service(self, _name: str, _before: ServiceView | None, view: ServiceView | None) -> None:
        if view and self._hearing.use_names(backend.cluster for backend in view.backends.values()):
            self._changed()

    def _note_events(self, events: Sequence[Event], _flows: Sequence[Flow]) -> None:
        missed = (event for event in events if event.reason == DropReason.NO_REMOTE_NODE)
        if self._hearing.use_addresses({unpacked(end) for each in missed for end in (each.source, each.destination)}):
            self._changed()
