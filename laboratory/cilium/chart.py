"""Installs a real Cilium in a Kubernetes test cluster, with its own Helm chart."""

import json
import re
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from cilia.cli.localcluster.layout import HUB_ADDRESS
from laboratory.cilium.node import CiliumFailed
from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.kubernetes.control_plane import PORT
from laboratory.runtimes.image import archive

IMAGE: Final = "localhost/cilium:peer"
NAMESPACE: Final = "kube-system"
PLACES: Final = {
    **{name: f"usr/bin/{name}" for name in ("cilium-agent", "cilium-dbg", "cilium-operator-generic")},
    **{name: f"usr/bin/{name}" for name in ("cilium-mount", "cilium-sysctlfix", "clang")},
    **{name: name for name in ("init-container.sh", "install-plugin.sh", "cni-uninstall.sh")},
    "cilium-cni": "opt/cni/bin/cilium-cni",
}
"""File in Cilium's directory -> its place in Cilium's image."""
_OVERRIDE: Final = {"image": {"override": IMAGE, "pullPolicy": "Never"}}
VALUES: Final = {
    **_OVERRIDE,
    "operator": {**_OVERRIDE, "replicas": 2},
    "envoy": {"nodeSelector": {"cilia.io/has-cilium-envoy": "true"}},  # the directory has no Envoy
    "securityContext": {"privileged": True},  # a listed capability that the machine lacks is an error
    "disableEnvoyVersionCheck": True,
    "k8sServiceHost": str(HUB_ADDRESS),
    "k8sServicePort": PORT,
}


def cilium_layer(directory: Path) -> bytes:
    """Return the layer that makes an image with bash and iptables into Cilium's.

    Raises:
        CiliumFailed: The directory lacks a file.
    """
    if missing := [name for name in (*PLACES, "bpf", "chart") if not (directory / name).exists()]:
        raise CiliumFailed(
            f"Cilium's directory {directory} lacks {', '.join(missing)}; see docs/internals/beside-cilium.md"
        )
    files = {place: (directory / name).read_bytes() for name, place in PLACES.items()}
    sources = (each for each in (directory / "bpf").rglob("*") if each.is_file())
    files |= {f"var/lib/cilium/{each.relative_to(directory)}": each.read_bytes() for each in sources}
    linked = subprocess.run(["ldd", directory / "clang"], check=False, capture_output=True, text=True).stdout
    libraries = (Path(each) for each in re.findall(r"=> (/\S+)", linked) if not re.search(r"/lib[cm]\.so", each))
    files |= {f"{each.resolve().parent.relative_to('/')}/{each.name}": each.read_bytes() for each in libraries}
    return archive(files)


def install_cilium(cluster: KubernetesCluster, directory: Path, *values: Mapping[str, object]) -> None:
    """Install or upgrade Cilium, and wait until its agents are ready."""
    files = [cluster.directory / f"cilium-{index}.json" for index in range(len(values) + 1)]
    for file, content in zip(files, (VALUES, *values), strict=True):
        file.write_text(json.dumps(content))
    options = (f"--values={each}" for each in files)
    cluster.helm("upgrade", "--install", "cilium", str(directory / "chart"), f"--namespace={NAMESPACE}", *options)
    cluster.kubectl("-n", NAMESPACE, "rollout", "status", "daemonset/cilium", "--timeout=600s")
