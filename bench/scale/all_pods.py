"""Measures policies that select all pods, and how much they delay a new pod."""

import asyncio
import time
from collections import defaultdict
from itertools import count
from statistics import median
from typing import Final

from bench.scale.cluster import NODES, Cluster, PhaseFailed
from bench.scale.enforcement import (
    PAUSE_SECONDS,
    WAIT_SECONDS,
    change_policy,
    cluster_wide_policy,
    policy,
)
from bench.scale.phases import Figures, figure
from bench.scale.population import PROBES
from bench.scale.workload import DEPLOYMENTS
from cilia.cli.localcluster.pod import Pod
from cilia.contracts.ids import Identity, Revision
from cilia.contracts.realisation import POLICY_KNOWN, WaitKnown
from services.policy.config import Config
from services.policy.resolution.layout import layout_key, shared_epoch

MONITORS: Final = "monitors"
"""Namespace of the peers of a policy for all pods."""
WARM_UP_PODS: Final = 8
"""After its start, each replica polls all nodes for one new identity. That is not rest."""
_names = count()


async def wait_for_form(cluster: Cluster) -> Figures:
    """Wait until a large cluster has switched to the shared form, as it does when it grows."""
    if cluster.workload.namespaces * len(DEPLOYMENTS) < Config().shared_form_identities:
        return
    while not ((record := await cluster.kvstore.get(layout_key(cluster.keys))) and shared_epoch(record.value)):  # noqa: ASYNC110
        await asyncio.sleep(PAUSE_SECONDS)
    began = time.monotonic()
    request = WaitKnown(Identity(0), Revision(record.mod_revision), WAIT_SECONDS)
    await cluster.bus.call(POLICY_KNOWN, request, timeout=WAIT_SECONDS + 10)
    yield figure("policy.form_switch.s", "s", time.monotonic() - began)


class AllPods:
    """The measurements, in the order in which they must run."""

    def __init__(self, cluster: Cluster, samples: int) -> None:
        self._cluster, self._samples = cluster, samples
        self._daemon_ms = self._change_ms = 0.0

    async def changes(self) -> Figures:
        """Create and then edit a policy for all pods, in turn with the DaemonSet's policy."""
        name, daemon, samples = "policy_realised.all_pods", [], defaultdict[str, list[float]](list)
        for _ in range(self._samples):
            daemon.append((await change_policy(self._cluster, policy(PROBES)))[0]["p99_ms"])
            measured, nodes = await change_policy(self._cluster, cluster_wide_policy())
            for quantity, value in measured.items():
                samples[quantity].append(value)
        self._daemon_ms, self._change_ms = median(daemon), median(samples["p99_ms"])
        for quantity, values in samples.items():
            yield figure(f"{name}.{quantity}", "ms", values, f"{nodes:,} nodes")
        ratios = [each / self._daemon_ms for each in samples["p99_ms"]]
        yield figure(f"{name}.ratio", "ratio", ratios, f"over {self._daemon_ms:.0f} ms for the DaemonSet's policy")
        yield figure(f"{name}.first.ratio", "ratio", ratios[0], "the policy's creation")

    async def new_pods(self) -> Figures:
        """Create real pods with new identities, at rest and at moments spread over a change."""
        at_rest, during = [], []
        for _ in range(WARM_UP_PODS):
            await self._time_new_pod(PAUSE_SECONDS)
        for turn in range(self._samples):
            at_rest.append(await self._time_new_pod(PAUSE_SECONDS))
            await asyncio.sleep(PAUSE_SECONDS)
            creating = self._time_new_pod(self._change_ms / 1e3 * turn / self._samples)
            during.append((await asyncio.gather(creating, change_policy(self._cluster, cluster_wide_policy())))[0])
        yield figure("new_pod.at_rest.ms", "ms", at_rest)
        yield figure("new_pod.during_change.ms", "ms", during)
        yield figure("new_pod.during_change.ratio", "ratio", [each / median(at_rest) for each in during])

    async def new_peers(self) -> Figures:
        """Time a pod whose new identity all pods admit, until the last node enforces that."""
        cluster, times = self._cluster, []
        await change_policy(cluster, cluster_wide_policy(MONITORS))
        for _ in range(self._samples):
            began = time.monotonic()
            pod = await self._create_pod(MONITORS)
            (record, *_), _ = await cluster.kvstore.range(cluster.keys.identity(pod.endpoint.identity))
            request = WaitKnown(pod.endpoint.identity, Revision(record.mod_revision), WAIT_SECONDS)
            known = await cluster.bus.call(POLICY_KNOWN, request, timeout=WAIT_SECONDS + 10)
            times.append((time.monotonic() - began) * 1e3)
            if not known.complete or len(known.nodes) < len(NODES):
                raise PhaseFailed(f"{len(known.nodes)} nodes know the identity, and {len(known.stragglers)} are late")
            await asyncio.to_thread(pod.delete)
            await asyncio.sleep(PAUSE_SECONDS)
        yield figure("new_peer.all_pods.ms", "ms", times, f"{len(known.nodes):,} nodes; includes the pod's creation")
        ratios = [each / self._daemon_ms for each in times]
        yield figure("new_peer.all_pods.ratio", "ratio", ratios, "over the DaemonSet's policy")

    async def _create_pod(self, namespace: str) -> Pod:
        name = f"new-{next(_names)}"
        return await asyncio.to_thread(self._cluster.local.pod, NODES[-1], namespace, name, {"app": name})

    async def _time_new_pod(self, delay_seconds: float) -> float:
        await asyncio.sleep(delay_seconds)
        began = time.monotonic()
        pod = await self._create_pod("jobs")
        milliseconds = (time.monotonic() - began) * 1e3
        await asyncio.to_thread(pod.delete)
        return milliseconds
