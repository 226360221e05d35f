"""Requests service account tokens for pods, as a kubelet does."""

from cilia.cli.commands.kubernetes.programs import NAMESPACE
from laboratory.kubernetes.apiserver import ApiServer


def add_node(apiserver: ApiServer, name: str) -> None:
    apiserver.apply({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}})


def token_of(apiserver: ApiServer, node: str, account: str = "cilia-agent", audience: str = "cilia-issuer") -> str:
    """Return the token of an account's pod on a node; the pod is called ``account.node``."""
    name = f"{account}.{node}"
    spec = {"nodeName": node, "serviceAccountName": account, "containers": [{"name": "a", "image": "a"}]}
    apiserver.apply(
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec}
    )
    bound = (
        "--bound-object-kind=Pod",
        f"--bound-object-name={name}",
        *([f"--audience={audience}"] if audience else []),
    )
    return apiserver.kubectl("create", "token", account, f"--namespace={NAMESPACE}", *bound).strip()
