"""Lists the pods, nodes and networks that a cluster's objects and values describe."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Any, NamedTuple

from cilia.contracts.labels import NAMESPACE, SERVICE_ACCOUNT, Label, Labels, workload
from cilia.contracts.tables import Pool
from cilia.manifests.documents import Field
from cilia.migration.fields import child, is_object, list_at, mapping_at, subject_of, text_at
from cilia.migration.labels import list_omitted_keys
from cilia.model.label_filter import read_label_filter
from cilia.model.policy.engine.clusters import cluster_label
from cilia.model.policy.engine.rules import Operator, Selector


class Pod(NamedTuple):
    """A Pod, the template of a controller, or a pod that a selector implies."""

    name: str
    namespace: str
    labels: Mapping[str, str]
    node: str = ""
    ports: Sequence[Field] = ()
    uses_host_network: bool = False


class Workloads:
    """The pods among a cluster's objects."""

    def __init__(self, objects: Sequence[Field], values: Mapping[str, Any]) -> None:
        self.cluster: str = values.get("cluster", "default")
        rules = read_label_filter(settings_in(values, "identity").get("labels", ()))
        self.omitted_keys = [*list_omitted_keys(objects, rules)]
        """The objects that make identities include further labels."""
        self._filter = rules.counting((each.namespace, each.value) for _, some in self.omitted_keys for each in some)
        self.namespaces = {
            text_at(at, "metadata", "name"): _labels_of(at) for at in objects if is_object(at, "Namespace")
        }
        self.pods = [*list_pods(objects)]
        self._by_label = defaultdict[tuple[str, str, str], list[Pod]](list)
        for pod in self.pods:
            for key, value in pod.labels.items():
                self._by_label[pod.namespace, key, value].append(pod)

    def identity_of(self, pod: Pod) -> Labels:
        """Return the labels of a pod's identity."""
        own = {Label("k8s", key, value) for key, value in pod.labels.items()}
        labels = workload(pod.namespace, {}, self.namespaces.get(pod.namespace)) | own
        return self._filter.identity_labels(labels) | {cluster_label(self.cluster)}

    def select(self, namespace: str, selector: Mapping[str, str]) -> list[Pod]:
        """Return the pods that a Service's selector matches."""
        groups = [self._by_label[namespace, key, value] for key, value in selector.items()]
        return [pod for pod in min(groups or [[]], key=len) if selector.items() <= pod.labels.items()]


def list_pods(objects: Sequence[Field]) -> Iterator[Pod]:
    """Yield the Pods, and one pod for each controller."""
    for at in objects:
        owner = child(at, "spec", "jobTemplate") if is_object(at, "CronJob") else at
        pod = at if is_object(at, "Pod") else child(owner, "spec", "template")
        if containers := list_at(pod, "spec", "containers"):
            yield Pod(
                subject_of(at),
                text_at(at, "metadata", "namespace") or "default",
                _labels_of(pod) | {SERVICE_ACCOUNT: text_at(pod, "spec", "serviceAccountName") or "default"},
                text_at(pod, "spec", "nodeName"),
                [port for each in containers for port in list_at(each, "ports")],
                bool(child(pod, "spec", "hostNetwork").value),
            )


def implied_pod(selector: Selector) -> Pod:
    """Return a pod with only the labels that a selector requires."""
    required = (each for each in selector.requirements if each.operator in (Operator.IN, Operator.EXISTS))
    labels = {each.key: min(each.values, default="") for each in required}
    return Pod("a pod that it selects", labels.pop(NAMESPACE, "any-namespace"), labels)


def node_addresses(objects: Sequence[Field]) -> dict[str, str]:
    """Return the name of each Node, by its internal addresses."""
    found = {}
    for at in objects:
        for each in list_at(at, "status", "addresses") if is_object(at, "Node") else ():
            if text_at(each, "type") == "InternalIP":
                with suppress(ValueError):
                    found[str(ip_address(text_at(each, "address")))] = text_at(at, "metadata", "name")
    return found


def configured_pools(values: Mapping[str, Any]) -> dict[str, Pool]:
    """Return the pod pools in Cilia's Helm values, by the key of the value."""
    pools = {}
    for family in ("ipv4", "ipv6"):
        if text := values.get("ipam", {}).get(family):
            cidrs, _, length = text.rpartition("/")
            first, *further = cidrs.split("+")
            pools[f"ipam.{family}"] = Pool(first, int(length), further=tuple(further))
    return pools


def settings_in(values: Mapping[str, Any], component: str) -> dict[str, Any]:
    """Return a component's settings in Cilia's Helm values."""
    return dict(values.get("services", {}).get(component, {}).get("settings", {}))


def _labels_of(at: Field) -> dict[str, str]:
    return {key: text_at(each) for key, each in mapping_at(at, "metadata", "labels").items()}
