"""Fixture that fakes kubectl's and helm's view of a Kubernetes cluster."""

import json
import subprocess
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import msgspec
import pytest

from cilia.cli.commands.kubernetes.pods import COMPONENT_LABEL
from cilia.contracts.servers import Servers


def node(name: str, address: str) -> dict[str, Any]:
    addresses = [{"type": "Hostname", "address": name}, {"type": "InternalIP", "address": address}]
    return {
        "metadata": {"name": name},
        "spec": {"taints": []},
        "status": {"addresses": addresses, "conditions": []},
    }


def workload(component: str, kind: str = "Deployment", pods: int = 1, **status: int) -> dict[str, Any]:
    """Return a workload that is rolled out, except as ``status`` says."""
    counts = {
        "Deployment": ("replicas", "updatedReplicas", "availableReplicas"),
        "DaemonSet": ("desiredNumberScheduled", "updatedNumberScheduled", "numberAvailable"),
    }
    metadata = {
        "name": f"cilia-{component}",
        "namespace": "cilia-system",
        "labels": {COMPONENT_LABEL: component},
        "annotations": {},
    }
    return {
        "kind": kind,
        "metadata": metadata,
        "spec": {"replicas": pods},
        "status": dict.fromkeys(counts[kind], pods) | status,
    }


def pod(component: str, node_name: str, *, is_ready: bool = True, **variables: str) -> dict[str, Any]:
    names = {"server": ("etcd", "manager")}.get(component, (component,))
    environment = [{"name": key, "value": value} for key, value in variables.items()]
    containers = [{"name": name, "env": environment} for name in names]
    status = {
        "conditions": [{"type": "Ready", "status": str(is_ready)}],
        "containerStatuses": [{"name": name, "started": True, "ready": is_ready} for name in names],
    }
    metadata = {"name": f"{component}-{node_name}", "labels": {COMPONENT_LABEL: component}}
    return {"metadata": metadata, "spec": {"nodeName": node_name, "containers": containers}, "status": status}


@dataclass
class Kubernetes:
    """Both programs, over what they keep.

    Attributes:
        values: Those of the release; None: there is none.
        failures: Word -> what the next command that has it says, and fails with.
        meddling: Taints that another controller puts first, each just before a patch.
        outputs: First two words of a kubectl command -> its output.
        before_command: Called with each command line, to change the cluster meanwhile.
    """

    nodes: list[dict[str, Any]] = field(default_factory=lambda: [node("a", "192.0.2.1"), node("b", "192.0.2.2")])
    values: dict[str, Any] | None = None
    secrets: dict[str, dict[str, str]] = field(default_factory=dict)
    pods: list[dict[str, Any]] = field(default_factory=list)
    workloads: list[dict[str, Any]] = field(default_factory=list)
    servers: Servers | None = None
    outputs: dict[str, object] = field(default_factory=dict)
    before_command: Callable[[list[str]], object] = len
    has_policy: bool = False
    is_clean: bool = False
    commands: list[list[str]] = field(default_factory=list)
    failures: dict[str, str] = field(default_factory=dict)
    meddling: list[str] = field(default_factory=list)

    @property
    def changes(self) -> list[list[str]]:
        """The commands that may have changed the cluster."""
        reading = {"get", "--dry-run=server", "--dry-run=client"}
        return [command for command in self.commands if reading.isdisjoint(command)]

    def run(self, command: list[str], *, input: str = "", **_: object) -> "subprocess.CompletedProcess[str]":
        self.commands.append(command)
        self.before_command(command)
        words = [word for word in command if not word.startswith("-")]
        options = dict(word[2:].partition("=")[::2] for word in command if word.startswith("--"))
        try:
            for word in self.failures.keys() & words:
                raise LookupError(self.failures.pop(word))
            answer = (self._helm if words[0] == "helm" else self._kubectl)(words[1:], options, input)
        except LookupError as error:
            return subprocess.CompletedProcess(command, 1, "", error.args[0])
        return subprocess.CompletedProcess(command, 0, answer if isinstance(answer, str) else json.dumps(answer), "")

    def _helm(self, words: list[str], options: dict[str, str], text: str) -> object:
        if words[0] == "upgrade":
            values = json.loads(text) | dict([options["set"].split("=")] if "set" in options else [])
            values = {key: value for key, value in values.items() if value != "null"}
            if "output" in options:
                return {"config": values}
            if "dry-run" in options:
                return "kind: DaemonSet\n"
            self.values = values
        elif self.values is None:
            raise LookupError("Error: release: not found")
        elif words[0] == "uninstall":
            self.values = None
        return self.values

    def _kubectl(self, words: list[str], options: dict[str, str], _: str) -> object:
        if (output := self.outputs.get(" ".join(words[:2]))) is not None:
            return output
        match words:
            case ["get", "deployments,daemonsets"]:
                return {"items": self.workloads}
            case ["get", "events"]:
                return {"items": []}
            case ["get", "configmap/cilia-servers"] if self.servers:
                return {"data": {"servers.json": msgspec.json.encode(self.servers).decode()}}
            case ["get", "nodes"]:
                return {"items": self.nodes}
            case ["get", "pods"]:
                wanted = options["selector"].partition(f"{COMPONENT_LABEL}=")[2]
                return {"items": [each for each in self.pods if wanted in ("", *each["metadata"]["labels"].values())]}
            case ["get", "endpointslices"]:
                endpoints = [{"addresses": ["192.0.2.9"]}, {"addresses": ["2001:db8::9"]}]
                return {"items": [{"endpoints": endpoints, "ports": [{"port": 6443}]}, {"endpoints": None}]}
            case ["get", "servicecidrs"]:
                return {"items": [{"spec": {"cidrs": ["10.96.0.0/16"]}}]}
            case ["get", "secret", name] if name in self.secrets:
                return {"data": self.secrets[name]}
            case ["get", "secret", name]:
                raise LookupError(f'secrets "{name}" not found')
            case ["wait", name]:
                self.has_policy |= name.endswith("/cilia-control-plane")
            case ["rollout", "status", "daemonset/cilia-cleanup"]:
                self.is_clean = bool(self.values and self.values["cleanup"])
            case ["delete", "secrets,configmaps,leases"]:
                self.secrets.clear()
            case ["patch", "node", name]:
                self._patch(next(each for each in self.nodes if each["metadata"]["name"] == name), options)
        return ""

    def _patch(self, found: dict[str, Any], options: dict[str, str]) -> None:
        if self.meddling:
            found["spec"]["taints"].insert(0, {"key": self.meddling.pop()})
        for step in json.loads(options["patch"]):
            _, part, kind, index, *rest = step["path"].split("/")
            assert (part == "status") == ("subresource" in options)
            if step["op"] == "remove":
                del found[part][kind][int(index)]
            elif found[part][kind][int(index)][rest[0]] != step["value"]:
                raise LookupError("the request is invalid")


@pytest.fixture
def kubernetes(monkeypatch: pytest.MonkeyPatch) -> Kubernetes:
    fake = Kubernetes()
    monkeypatch.delenv("CILIA_NAMESPACE", raising=False)
    monkeypatch.setattr("cilia.cli.commands.kubernetes.programs.subprocess.run", fake.run)
    monkeypatch.setattr("cilia.cli.commands.kubernetes.programs.POLL_SECONDS", 0.001)
    return fake
