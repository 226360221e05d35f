"""Runs the kubernetes component in the scale benchmark, against a fake API server.

The server renders each pod when it is requested, because a million stored pods take too much
memory.
"""

import asyncio
import time
from contextlib import suppress
from typing import Final

import msgspec
from aiohttp import web

from bench.kubernetes.population import pods
from bench.scale.cluster import Cluster
from bench.scale.pacing import STEP_SECONDS, running
from bench.scale.phases import Figures, figure
from bench.scale.population import PROBES, SimulatedPod, namespace_name, node_name
from bench.scale.workload import NODE_PODS
from cilia.cli.localcluster.processes import FIRST_HEALTH_PORT, HEALTH_FLAG
from cilia.contracts.workloads import WORKLOADS
from cilia.table.subscriber import TableSubscriber
from laboratory.kubernetes.fake_api.objects import namespace, node
from laboratory.kubernetes.fake_api.server import Call, FakeApiServer

PROCESS: Final = "service/kubernetes-1"


class Kubernetes:
    """The API server's Nodes, namespaces and pods, and one replica that watches them."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.api = FakeApiServer(cluster.local.layout.directory / "kubeconfig", faults=[self._serve_pods])
        model = next(each for each in pods(NODE_PODS) if each["kind"] == "Pod")
        model["metadata"] |= {"namespace": "%(namespace)s", "name": "%(name)s", "labels": {"app": "%(app)s"}}
        model["metadata"] |= {"uid": "%(uid)036x", "resourceVersion": "1"}
        model["spec"]["nodeName"] = "%(node)s"
        self._template = msgspec.json.encode(model).decode()
        self._replaced: dict[tuple[int, int], SimulatedPod] = {}
        self._events: list[str] = []

    async def start(self) -> Figures:
        """Start both, and wait until the component publishes the pods."""
        cluster, workload = self._cluster, self._cluster.workload
        await self.api.start()
        self.api.issue_token(self.api.token)
        self.api.apply(namespace(PROBES), *map(namespace, map(namespace_name, range(workload.namespaces))))
        self.api.apply(*map(node, map(node_name, range(workload.nodes))))
        python, *words = cluster.local.process(like := "service/operator-1").command
        words = [word.replace("operator", "kubernetes") for word in words]
        words += [HEALTH_FLAG, f"{cluster.local.layout.hub_address}:{FIRST_HEALTH_PORT - 10}"]
        words += ["--expected-replicas", "1", "--api-kubeconfig", str(self.api.kubeconfig)]
        cluster.define(PROCESS, (python, *words), like=like)
        began, table = time.monotonic(), TableSubscriber(cluster.bus, WORKLOADS, [node_name(0)])
        await cluster.start(PROCESS)
        async with running(table.run()):
            await table.wait_until(lambda: len(table.rows(node_name(0))) > NODE_PODS)
        yield figure("kubernetes.start_s", "s", time.monotonic() - began)
        yield figure("kubernetes.start.cpu_s", "s", cluster.cpu()[PROCESS])

    def replace_pod(self, pod: SimulatedPod) -> None:
        """Send the events for a new pod, and for the pod that had its place."""
        if self.api.port:
            old = self._replaced.get((pod.node, pod.id)) or self._cluster.workload.pod(pod.node, pod.id - 1)
            self._replaced[pod.node, pod.id] = pod
            for kind, each in (("DELETED", old), ("ADDED", pod)):
                self._events.append(f'{{"type":"{kind}","object":{self._render(each)}}}\n')

    def _render(self, pod: SimulatedPod) -> str:
        names = {"namespace": pod.namespace, "name": pod.name, "app": pod.name.partition("-")[0]}
        return self._template % {**names, "node": node_name(pod.node), "uid": abs(hash(pod.name))}

    async def _serve_pods(self, call: Call, request: web.BaseRequest) -> web.StreamResponse | None:
        if call.plural != "pods" or call.verb not in ("list", "watch"):
            return None
        return self._list(call) if call.verb == "list" else await self._watch(call, request)

    def _list(self, call: Call) -> web.Response:
        workload, first = self._cluster.workload, int(call.query.get("continue", 0))
        end = min(first + max(1, int(call.query["limit"]) // (NODE_PODS + 1)), workload.nodes)
        listed = (self._replaced.get((at, pod.id), pod) for at in range(first, end) for pod in workload.pods_on(at))
        metadata = f'{{"resourceVersion":"1","continue":"{end if end < workload.nodes else ""}"}}'
        return web.json_response(text=f'{{"metadata":{metadata},"items":[{",".join(map(self._render, listed))}]}}')

    async def _watch(self, call: Call, request: web.BaseRequest) -> web.StreamResponse:
        response, end = web.StreamResponse(), time.monotonic() + int(call.query["timeoutSeconds"])
        await response.prepare(request)
        with suppress(ConnectionError):
            while time.monotonic() < end:
                events, self._events = self._events, []
                if events:
                    await response.write("".join(events).encode())
                await asyncio.sleep(STEP_SECONDS)
        return response
