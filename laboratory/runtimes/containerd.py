"""Runs containerd on a test node, and creates pod sandboxes through CRI, as kubelet does.

The protobuf field numbers are those of cri-api's pkg/apis/runtime/v1/api.proto.
"""

import subprocess
from pathlib import Path
from typing import Any, Final

import grpc

from cilia.cli.localcluster.layout import netns_path
from cilia.store.kvstore.schema import build_classes
from laboratory.runtimes.cgroups import remove_empty
from laboratory.runtimes.image import IMAGE, write_image
from laboratory.wait import block_until

SETTINGS: Final = """
version = 2
root = "{directory}/root"
state = "{directory}/state"
[grpc]
  address = "{directory}/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{image}"
  restrict_oom_score_adj = true
  disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
  bin_dir = "{programs}"
  conf_dir = "{networks}"
"""
MESSAGES: Final = {
    "Metadata": "string name 1, string uid 2, string namespace 3, int32 attempt 4",
    "Pair": "string key 1, string value 2",  # an entry of a map
    "Nothing": "",
    "Linux": "string cgroup_parent 1",
    "Config": "Metadata metadata 1, string log_directory 3, *Pair labels 6, *Pair annotations 7, Linux linux 8",
    "RunRequest": "Config config 1",
    "Sandbox": "string id 1",
    "Sandboxes": "*Sandbox items 1",
    "Network": "string ip 1",
    "Status": "string id 1, Network network 5",
    "StatusResponse": "Status status 1, *Pair info 2",
    "StatusRequest": "string id 1, bool verbose 2",
}
SECONDS: Final = 60.0


class Containerd:
    """Containerd of a node.

    Args:
        programs: Directory with all plugins; the others are those of :class:`~.podman.Podman`.
    """

    def __init__(self, directory: Path, network: str, *, programs: Path, networks: Path, **_: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        settings = directory / "config.toml"
        settings.write_text(SETTINGS.format(directory=directory, image=IMAGE, programs=programs, networks=networks))
        command = ["nsenter", f"--net={netns_path(network)}", "containerd", "--config", str(settings)]
        socket = directory / "containerd.sock"
        with (directory / "log").open("wb") as log:
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        block_until(socket.exists)
        load = ["ctr", "-a", str(socket), "-n", "k8s.io", "images", "import", str(write_image(directory))]
        subprocess.run(load, check=True, capture_output=True)
        self._channel = grpc.insecure_channel(f"unix://{socket}")
        self._classes = build_classes("cilia.cri", MESSAGES)

    def run_pod(self, namespace: str, name: str, annotations: dict[str, str] | None = None, *, attempt: int = 0) -> str:
        """Start a pod's sandbox, and return its ID. Raises grpc.RpcError."""
        make = self._classes
        pairs = [make["Pair"](key=key, value=value) for key, value in (annotations or {}).items()]
        metadata = make["Metadata"](name=name, uid=name, namespace=namespace, attempt=attempt)
        config = make["Config"](metadata=metadata, annotations=pairs, linux=make["Linux"]())
        return str(self._call("RunPodSandbox", make["RunRequest"](config=config), "Sandbox").id)

    def address(self, sandbox: str) -> str:
        """Return a pod's primary address, as CRI reports it to kubelet."""
        request = self._classes["StatusRequest"](id=sandbox)
        return str(self._call("PodSandboxStatus", request, "StatusResponse").status.network.ip)

    def remove_pod(self, sandbox: str) -> None:
        """Stop a pod's sandbox, which disconnects it, and remove it."""
        for call in ("StopPodSandbox", "RemovePodSandbox"):
            self._call(call, self._classes["Sandbox"](id=sandbox), "Nothing")

    def close(self) -> None:
        """Remove all sandboxes, stop containerd, and remove its cgroups."""
        for sandbox in self._call("ListPodSandbox", self._classes["Nothing"](), "Sandboxes").items:
            self.remove_pod(sandbox.id)
        self._channel.close()
        self._process.terminate()
        self._process.wait()
        remove_empty("k8s.io")

    def _call(self, name: str, request: Any, answer: str) -> Any:
        call = self._channel.unary_unary(
            f"/runtime.v1.RuntimeService/{name}",
            request_serializer=lambda message: message.SerializeToString(),
            response_deserializer=self._classes[answer].FromString,
        )
        return call(request, timeout=SECONDS)
