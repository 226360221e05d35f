"""Cuts one pod off, as an admin: python quarantine.py NAMESPACE/NAME"""

import asyncio
import sys

from cilia.client.api import connect
from cilia.contracts.agent import AGENT_ENDPOINT_LABEL, EndpointReference, LabelEndpoint
from cilia.contracts.watches import WATCH_PODS

POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: quarantine}
spec:
  endpointSelector: {matchLabels: {quarantine: "true"}}
  ingressDeny: [{fromEntities: [all]}]
  egressDeny: [{toEntities: [all]}]"""


async def main() -> None:
    namespace, _, name = "".join(sys.argv[1:2]).partition("/")
    if not (namespace and name):
        sys.exit(__doc__)
    async with connect() as client:
        pods = await client.list(WATCH_PODS, namespace=namespace, name=name)
        if (count := len({pod.node for pod in pods.values()})) != 1:
            sys.exit(f"{count} pods are called {namespace}/{name}")
        pod, *_others = pods.values()  # one for each Docker network; they share their labels
        await client.wait(await client.apply(POLICY, namespace=namespace))
        # Policies select labels, which replicas share. The pod therefore gets a label of its own.
        request = LabelEndpoint(EndpointReference(pod.id), {"quarantine": "true"})
        labelled = await client.bus.call_node(pod.node, AGENT_ENDPOINT_LABEL, request, timeout=30)
        if labelled.identity == pod.identity and "k8s:quarantine=true" not in pod.labels:
            sys.exit("the cluster's label filter ignores the label 'quarantine'")
        print(f"quarantined {namespace}/{name}")


asyncio.run(main())
