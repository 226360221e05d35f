"""Writes the rows of many running pods at once, after etcd has lost them.

It handles only the pods whose identity etcd has with the same labels. That is nearly all of them
after a rebuild, and costs a fraction of one request and one transaction per pod.
"""

from itertools import starmap
from typing import Final

import msgspec

from cilia.bus.rpc.calls import Calls
from cilia.contracts.identity_service import IDENTITY_REPUBLISH, Republished, RepublishEndpoints
from cilia.contracts.ids import Identity
from cilia.contracts.labels import NAMED_PORT, from_canonical, named_port_labels
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.tables import Endpoint
from cilia.runtime.errors import Refused
from cilia.store.kvstore import put
from services.identity.errors import BadField
from services.identity.labeller import omitted_labels
from services.identity.member import Blocks, Member
from services.identity.requests import Requests, check_endpoint, identity_relevant_labels, reject_spoofed_labels

MAX_CONCURRENT: Final = 16
"""Further requests are refused, because all agents send one at the same time."""


class Republication:
    """Handles ``identity.republish``."""

    def __init__(self, requests: Requests) -> None:
        self._requests, self._cache = requests, requests.cache
        self._running = 0
        self._verified: dict[Identity, tuple[int, tuple[str, ...]]] = {}
        """A hash of the last labels that matched each identity, and those of them that it omits.
        Parsing labels is slow.
        """
        self.calls: Calls = IDENTITY_REPUBLISH.handled_by(self.republish)

    async def republish(self, request: RepublishEndpoints) -> Republished:
        """Write the rows whose identities are unchanged.

        Raises:
            Refused: The replica is busy, the node is not registered, or a row is invalid.
        """
        if not self._requests.may_lack_identities(request.node, request.incarnation):
            return Republished()  # garbage collection may delete an identity meanwhile
        if self._running >= MAX_CONCURRENT:
            raise Refused(Problem(ProblemCode.BUSY, "other nodes are publishing their pods; try again"))
        for row, _ in request.endpoints:
            check_endpoint(row)
            if row.node != request.node:
                raise BadField("endpoint.node", row.node, f"must be the node of the request, {request.node!r}")
        rows = {row.id: row for row in starmap(self._complete_row, request.endpoints) if row}
        self._running += 1
        try:
            await self._write(request, list(rows.values()))
        finally:
            self._running -= 1
        return Republished(tuple(rows))

    def _complete_row(self, row: Endpoint, texts: tuple[str, ...]) -> Endpoint | None:
        """Return a row with its omitted labels; None unless etcd has its identity."""
        stored = self._cache.identities.get(row.identity)
        if stored is None or row.identity in self._cache.marks or self._cache.is_out_of_range(row.identity):
            return None
        digest = hash((stored, texts, row.namespace, row.named_ports))
        if self._verified.get(row.identity, (None,))[0] != digest:
            labels = from_canonical(stored)
            reject_spoofed_labels(identity_relevant_labels(self._cache.criteria.rules, texts), row)
            ports = {each for each in labels if each.source == NAMED_PORT}
            if ports != named_port_labels(row.named_ports) or not self._requests.could_have(labels, texts):
                return None
            reject_spoofed_labels(labels - ports, row)
            self._verified[row.identity] = digest, omitted_labels(texts, labels)
        return msgspec.structs.replace(row, twin_identity=Identity(0), omitted_labels=self._verified[row.identity][1])

    async def _write(self, request: RepublishEndpoints, rows: list[Endpoint]) -> None:
        keys, size = self._requests.keys, self._requests.etcd.limits.operations
        addresses = [address for row in rows for address in (row.ipv4, row.ipv6) if address]
        member = Member(
            keys, request.node, request.incarnation, addresses, self._cache.blocks.get(request.node, Blocks())
        )
        writes = [put(keys.endpoint(row.node, row.id), msgspec.json.encode(row)) for row in rows]
        for first in range(0, len(writes), size):
            await self._requests.write_rows(writes[first : first + size], member)
