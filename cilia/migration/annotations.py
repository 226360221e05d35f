"""Reports whether Cilia supports the Cilium annotations on pods, Helm values and other objects.

Services have their own check in :mod:`cilia.migration.services`.
"""

import re
from collections.abc import Iterator
from typing import Final

from cilia.contracts.migration import Support
from cilia.contracts.workloads import DELEGATION_ANNOTATION, ROUTER_ANNOTATION
from cilia.manifests.documents import Field
from cilia.manifests.shared_kinds import NAMESPACE_ANNOTATION
from cilia.migration.fields import mapping_at, text_at, walk
from cilia.model.balancing.annotations import SERVICE_KEYS
from cilia.model.policy.language.warnings import is_cilium_annotation

Result = tuple[Support, str, Field]
"""The support of a field, and the reason."""

POOL_ANNOTATIONS: Final = tuple(
    f"ipam.cilium.io/{name}" for name in ("ip-pool", "ipv4-pool", "ipv6-pool", "require-pool-match")
)
_BANDWIDTH_KEYS: Final = ("kubernetes.io/egress-bandwidth", "kubernetes.io/ingress-bandwidth")
_WRITTEN_BY_CILIUM: Final = re.compile(r"network\.cilium\.io/|io\.cilium\.network\.|cilium\.io/.*-checksum")
_NON_SERVICE_KINDS: Final = ("CronJob", "DaemonSet", "Deployment", "Job", "Namespace", "Node", "Pod", "StatefulSet")


def check_annotations(document: Field) -> Iterator[Result]:
    """Yield a result for each annotation of Cilium, at any depth of a document."""
    may_have_services = text_at(document, "kind") not in _NON_SERVICE_KINDS
    for name, table in walk(document):
        for key, at in mapping_at(table).items() if name.lower().endswith("annotations") else ():
            if key in _BANDWIDTH_KEYS:
                yield Support.DIFFERENT, f"the annotation {key} sets a token bucket when the pod is created", at
            elif key in POOL_ANNOTATIONS:
                yield Support.DIFFERENT, f"the annotation {key} always applies, and needs ipam.mode: pools", at
            elif key == ROUTER_ANNOTATION:
                yield Support.DIFFERENT, f"the annotation {key} allows no address of a pod, node or Service", at
            elif key == DELEGATION_ANNOTATION:
                yield Support.UNCHANGED, f"the annotation {key} works on a Namespace", at
            elif key in SERVICE_KEYS and may_have_services:
                yield Support.UNCHANGED, f"the annotation {key} works on a Service; its value is not checked", at
            elif key == NAMESPACE_ANNOTATION:
                yield Support.UNCHANGED, f"the annotation {key} is needed only without Kubernetes", at
            elif _WRITTEN_BY_CILIUM.match(key):
                yield Support.UNCHANGED, f"the annotation {key} is Cilium's own state, and is not needed", at
            elif is_cilium_annotation(key):
                yield Support.UNSUPPORTED, f"the annotation {key} has no effect", at
