"""Builds this tree's images and loads them into a cluster: ``python -m tests.kubernetes.images``.

Building the Dockerfile takes minutes, so its images are cached until their inputs change. The
tree's own packages are added as one more layer, which takes seconds.
"""

import argparse
import compileall
import hashlib
import io
import json
import shutil
import subprocess
import tarfile
import tempfile
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

from cilia import __version__
from laboratory.cilium.chart import IMAGE as CILIUM_IMAGE
from laboratory.cilium.chart import cilium_layer
from laboratory.kubernetes.binaries import CACHE, PREFIX
from laboratory.kubernetes.cluster import NAME, KubernetesCluster
from laboratory.kubernetes.image_store import Runtime, open_store
from laboratory.kubernetes.kubeadm import find_cluster
from laboratory.kubernetes.kubeadm_settings import import_kubeadm_images
from laboratory.runtimes.image import archive, pack_image
from tests.compose.engine import start_engine
from tests.compose.packages import PROGRAMS, prepare_programs
from tools.tree import ROOT

VERSION: Final = __version__
IMAGES: Final = ("cilia", "cilia-etcd", "cilia-nats")
INPUTS: Final = ("Dockerfile", "requirements.lock", "deploy/on-change")
"""Files that the images depend on, but for those of the top layer."""
LIBRARY: Final = "docker.io/library"
WORKLOAD: Final = "localhost/busybox:1"
PACKAGES: Final = "opt/cilia/lib/python3.11/site-packages"
SCRIPT: Final = "#!/opt/cilia/bin/python3\nimport sys\nfrom {0} import {1}\nsys.exit({1}())\n"
OCI: Final = "application/vnd.oci.image"


def build_images(tree: Path = ROOT) -> Path:
    """Return the directory with an archive of each of a tree's images; build them if necessary.

    Raises:
        CannotPrepare: No engine runs here, or it reaches no registry.
    """
    prepare_programs()
    digest = hashlib.sha256(b"".join((tree / name).read_bytes() for name in INPUTS)).hexdigest()
    directory = CACHE / "images" / digest[:12]
    if not directory.exists():
        fresh = directory.with_suffix(".new")
        fresh.mkdir(parents=True, exist_ok=True)
        with start_engine() as engine:
            engine.run("docker", "compose", f"--file={tree}/compose.yaml", "build", seconds=3600)
            for name in IMAGES:
                engine.run("docker", "save", "-o", str(fresh / f"{name}.tar"), name)
        fresh.rename(directory)
    return directory


def build_store() -> Path:
    """Return the image store from which kubeadm's nodes start; build it if necessary."""
    built = build_images()
    store = built / PREFIX.name
    if not store.exists():
        fresh = built / "store.new"
        shutil.rmtree(fresh, ignore_errors=True)
        with open_store(fresh) as runtime:
            _import_built(runtime, built)
            import_kubeadm_images(runtime, f"{LIBRARY}/cilia-etcd:{built.name}")
        fresh.rename(store)
    return store


def load_images(cluster: KubernetesCluster, version: str = VERSION, tree: Path = ROOT) -> None:
    """Give the nodes the workload's image, and Cilia's images with the code of a built tree."""
    built = build_images(tree)
    with tempfile.TemporaryDirectory() as scratch, cluster.runtimes() as runtimes, ThreadPoolExecutor(2) as threads:
        cilia = Path(scratch, "cilia.tar")
        cilia.write_bytes(_put_on_top(built / "cilia.tar", _tree_layer(version, tree), f"{LIBRARY}/cilia:{version}"))
        workload = pack_image(Path(scratch, "workload.tar"), WORKLOAD, _busybox_layer(), {"Env": ["PATH=/bin"]})

        def load(runtime: Runtime) -> None:
            _import_built(runtime, built)
            for name in IMAGES[1:]:
                runtime.ctr("images", "tag", "--force", f"{LIBRARY}/{name}:{built.name}", f"{LIBRARY}/{name}:{version}")
            for image in (cilia, workload):
                runtime.ctr("images", "import", "-", source=image)

        list(threads.map(load, runtimes))


def image_options(tag: str) -> list[str]:
    """Return the options of ``cilia install`` that select the images of :func:`load_images`."""
    return [f"--set=images.{name.removeprefix('cilia-')}={name}:{tag}" for name in IMAGES]


def load_cilium(cluster: KubernetesCluster, directory: Path) -> None:
    """Give nodes that have Cilia's images one of Cilium too, with the programs of a directory."""
    image = cluster.directory / "cilium.tar"
    image.write_bytes(_put_on_top(build_images() / "cilia.tar", cilium_layer(directory), CILIUM_IMAGE, user="root"))
    cluster.load(image)
    image.unlink()


def _import_built(runtime: Runtime, built: Path) -> None:
    held = runtime.ctr("images", "list", "-q").split()
    for name in IMAGES:
        base = f"{LIBRARY}/{name}:{built.name}"
        if base not in held:
            runtime.ctr("images", "import", "-", source=built / f"{name}.tar")
            runtime.ctr("images", "tag", f"{LIBRARY}/{name}:latest", base)


def _busybox_layer() -> bytes:
    busybox = PROGRAMS / "bin/busybox"
    names = subprocess.run([busybox, "--list"], check=True, capture_output=True, text=True).stdout.split()
    links = {f"bin/{name}": "busybox" for name in names if name != "busybox"}
    return archive({"bin/busybox": busybox.read_bytes(), "tmp/.keep": b""}, links)


def _tree_layer(version: str, tree: Path) -> bytes:
    """Return the layer that replaces the installed packages and commands by the tree's."""
    scripts = tomllib.loads((tree / "pyproject.toml").read_text())["project"]["scripts"]
    files = {f"opt/cilia/bin/{name}": SCRIPT.format(*at.split(":")).encode() for name, at in scripts.items()}
    files |= {f"{PACKAGES}/{package}/.wh..wh..opq": b"" for package in ("cilia", "services")}  # hide what is below
    files |= {f"opt/cilia/bin/{script.name}": script.read_bytes() for script in tree.glob("deploy/cilia-*")}
    layer = io.BytesIO(archive({**files, "opt/cilia/release": version.encode()}))
    with tarfile.open(fileobj=layer, mode="a", dereference=True) as packed:
        for package in ("cilia", "services"):
            compileall.compile_dir(tree / package, quiet=1)
            packed.add(tree / package, f"{PACKAGES}/{package}")
    return layer.getvalue()


def _read(image: Path) -> tuple[Any, Any]:
    """Return the manifest and the configuration of an archive in OCI's layout."""
    with tarfile.open(image) as packed:

        def member(name: str) -> Any:
            file = packed.extractfile(name)
            assert file is not None
            return json.load(file)

        manifest = member(_blob(member("index.json")["manifests"][0]["digest"]))
        return manifest, member(_blob(manifest["config"]["digest"]))


def _put_on_top(base: Path, layer: bytes, name: str, *, user: str = "") -> bytes:
    """Return the archive of an image with one more layer, for a node that has the others."""
    files = {"oci-layout": b'{"imageLayoutVersion": "1.0.0"}'}

    def add(kind: str, content: bytes) -> dict[str, object]:
        digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
        files[_blob(digest)] = content
        return {"mediaType": f"{OCI}.{kind}", "digest": digest, "size": len(content)}

    manifest, config = _read(base)
    manifest["layers"].append(add("layer.v1.tar", layer))
    config["rootfs"]["diff_ids"].append(manifest["layers"][-1]["digest"])
    config["config"]["User"] = user or config["config"]["User"]
    config["history"].append({"created_by": "the packages of a working tree"})
    manifest["config"] = add("config.v1+json", json.dumps(config).encode())
    entry = add("manifest.v1+json", json.dumps(manifest).encode()) | {"annotations": {"io.containerd.image.name": name}}
    return archive({**files, "index.json": json.dumps({"schemaVersion": 2, "manifests": [entry]}).encode()})


def _blob(digest: str) -> str:
    return f"blobs/{digest.replace(':', '/')}"


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--name", default=NAME, help="of the cluster")
    load_images(find_cluster(parser.parse_args().name))
