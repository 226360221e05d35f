"""Looks up the Kubernetes data of a local pod by name and UID.

The UID must match, because pod names are reused, as in a StatefulSet. The name alone could give the
old pod the new pod's data, or the reverse.
"""

import asyncio

from cilia.contracts.agent import CreateEndpoint
from cilia.contracts.ids import NodeName
from cilia.contracts.workloads import Workload, WorkloadKey
from cilia.runtime.errors import Unavailable
from cilia.table.subscriber import TableSubscriber
from services.agent.core.endpoint.store import Pod
from services.agent.features.workloads.desired import with_pod_metadata


class KubernetesPods:
    """Rows of the node's shard of the table of workloads."""

    def __init__(self, table: TableSubscriber[WorkloadKey, Workload], node: NodeName, wait_seconds: float) -> None:
        self._table = table
        self._node = node
        self._wait_seconds = wait_seconds

    def row_of(self, pod: Pod | CreateEndpoint) -> Workload | None:
        """Return the row of an endpoint's pod; None if no row has its name and UID."""
        row = self._find_by_name(pod)
        return row if row is not None and pod.uid and row.uid == pod.uid else None

    def is_ready(self, pod: Pod) -> bool | None:
        """Return whether a pod is ready and not terminating; None until the table has arrived."""
        if row := self.row_of(pod):
            return row.is_ready
        return False if self._table.complete else None

    def on_host_network(self) -> dict[WorkloadKey, Workload] | None:
        """Return the rows of the pods with ``hostNetwork``; None until the table has arrived."""
        rows = {key: row for key, row in self._table.rows(self._node).items() if row.host_addresses}
        return rows if rows or self._table.complete else None

    async def describe(self, request: CreateEndpoint) -> CreateEndpoint:
        """Wait for a pod's labels and ports, and add them to its endpoint request.

        Raises:
            Unavailable: The pod's row did not arrive in time.
        """
        try:
            async with asyncio.timeout(self._wait_seconds):
                while (row := self.row_of(request)) is None:
                    await self._table.wait_until(lambda: self.row_of(request) is not None)
        except TimeoutError as error:
            pod = f"pod {request.namespace}/{request.name} with UID {request.uid}"
            reason = f"{pod} is still unknown after {self._wait_seconds:g} s: {self._why_unknown(request)}"
            raise Unavailable("kubernetes", reason) from error
        return with_pod_metadata(request, row)

    def _find_by_name(self, pod: Pod | CreateEndpoint) -> Workload | None:
        return self._table.rows(self._node).get(WorkloadKey(self._node, pod.namespace, pod.name))

    def _why_unknown(self, request: CreateEndpoint) -> str:
        if not self._table.complete:
            return "no data received from cilia-kubernetes"
        if (other := self._find_by_name(request)) is not None:
            return f"the pod of this name has the UID {other.uid}"
        return f"cilia-kubernetes has published no such pod on node {self._node}"
