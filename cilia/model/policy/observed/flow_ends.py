"""Converts the sources and destinations of recorded flows into the form that policies match."""

from dataclasses import replace
from ipaddress import ip_network

from cilia.contracts.flows import RecordedPeer
from cilia.contracts.gateway_labels import gateway_of
from cilia.contracts.labels import parse_labels
from cilia.contracts.protocols import TRANSPORTS
from cilia.model.policy.engine.engine import INIT, Engine
from cilia.model.policy.engine.node_criteria import API_SERVER, HOST_LABEL, REMOTE_NODE
from cilia.model.policy.engine.rules import RESERVED
from cilia.model.policy.engine.selectors import ContainerPort, make_peer
from cilia.model.policy.explain.flow_ends import ENTITIES, NOT_ALLOCATED, FlowEnd, end_of_address
from cilia.model.policy.observed.flows import name_of
from cilia.model.policy.observed.record import BadFlows


class RecordedEnds:
    """A cache of the sources and destinations of recorded flows, for one set of policies.

    An address is labelled with its longest prefix in these policies, so the cache cannot be reused
    for other policies.
    """

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._known: dict[tuple[object, ...], FlowEnd] = {}

    def find(self, end: RecordedPeer) -> FlowEnd:
        """Return the party that an end of a recorded flow stands for.

        Raises:
            BadFlows: Its labels or its address are invalid.
        """
        key = (end.labels, end.address, end.ports, end.prefixes, end.workload, end.names)
        found = self._known.get(key)
        if found is None:
            try:
                found = self._known[key] = replace(self._build_end(end), names=end.names)
            except ValueError as error:  # BadLabel, too
                raise BadFlows(name_of(end), str(error)) from error
        return found

    def _build_end(self, end: RecordedPeer) -> FlowEnd:
        labels = parse_labels(end.labels)
        reserved = next(
            (label.key for label in sorted(labels, key=lambda each: each == API_SERVER) if label.source == RESERVED), ""
        )
        if self._engine.home.remote_of(labels):
            return FlowEnd(name_of(end), make_peer(NOT_ALLOCATED, labels, home=self._engine.home), is_subject=False)
        if end.address and (not reserved or reserved.startswith("world")):
            return end_of_address(self._engine, ip_network(end.address), labels & {API_SERVER})
        is_node = HOST_LABEL in labels or REMOTE_NODE in labels
        identity = ENTITIES.get(reserved, NOT_ALLOCATED) if is_node or len(labels) == 1 else NOT_ALLOCATED
        ports = frozenset(
            ContainerPort(name, TRANSPORTS[protocol.upper()], port)
            for name, protocol, port in end.ports
            if protocol.upper() in TRANSPORTS
        )
        peer = make_peer(
            identity,
            labels,
            ports=ports,
            named=self._engine.named,
            home=self._engine.home,
        )
        if end.prefixes:
            peer = replace(peer, prefixes=tuple(map(ip_network, end.prefixes)))
        return FlowEnd(name_of(end), peer, is_subject=not reserved or identity == INIT or bool(gateway_of(labels)))
