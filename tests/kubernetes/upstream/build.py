"""Builds Kubernetes' e2e.test and its test image once, and caches them outside the source tree.

Debian's source package is 1.20.2, the newest whole tree of Kubernetes that a distribution carries.
"""

import fcntl
import hashlib
import os
import shutil
import tempfile
from pathlib import Path
from typing import Final

from laboratory.kubernetes.binaries import CACHE
from laboratory.runtimes.image import pack_image
from tests.kubernetes.upstream.debian import Archive, run_step
from tests.kubernetes.upstream.edits import EDITS

AGNHOST: Final = "k8s.gcr.io/e2e-test-images/agnhost:2.21"
TOOLCHAIN: Final = ("golang-1.19-go", "golang-1.19-src", "golang-github-modern-go-reflect2-dev")
TOOLS: Final = ("busybox", "bash", "curl", "wget", "netcat-openbsd", "iproute2", "bind9-dnsutils")
"""Debian's packages for those of Alpine in test/images/agnhost/Dockerfile; wget is GNU's,
since that of Debian's busybox crashes on ``-T``.
"""
REFLECT2: Final = "github.com/modern-go/reflect2"
"""Library whose vendored version crashes with the maps of Go 1.18 and later."""


def find_suite() -> Path:
    """Return the directory of ``e2e.test`` and ``agnhost.tar``; the first call builds them.

    Raises:
        NotBuilt: They can't be built on this machine.
    """
    recipe = repr(([(edit.path, edit.pattern, edit.replacement) for edit in EDITS], TOOLS))
    suite = CACHE / f"e2e-1.20.2-{hashlib.sha256(recipe.encode()).hexdigest()[:8]}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "e2e.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not suite.exists():
            with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
                _build(Path(scratch)).rename(suite)
    return suite


def _build(scratch: Path) -> Path:
    suite, root, dns = scratch / "suite", scratch / "root", scratch / "dns"
    suite.mkdir()
    archive = Archive(scratch / "apt")
    run_step("micromamba", "create", "-y", "-p", dns, "-c", "conda-forge", "coredns=1.8.4", directory=scratch)
    archive.unpack(*TOOLS, root=root, dependencies=True)
    shutil.copy(dns / "bin/coredns", root)
    _compile(archive, scratch, specs=suite / "e2e.test", root=root)
    _pack_agnhost(root, suite / "agnhost.tar")
    return suite


def _compile(archive: Archive, scratch: Path, *, specs: Path, root: Path) -> None:
    """Compile the specs, and agnhost into the root of its image."""
    toolchain, tree = scratch / "toolchain", scratch / "go/src/k8s.io/kubernetes"
    archive.unpack(*TOOLCHAIN, root=toolchain, dependencies=False)
    archive.unpack_source("kubernetes", tree)
    shutil.rmtree(tree / "vendor" / REFLECT2)
    shutil.copytree(toolchain / "usr/share/gocode/src" / REFLECT2, tree / "vendor" / REFLECT2)
    for edit in EDITS:
        edit.apply(tree)
    goroot = toolchain / "usr/lib/go-1.19"
    environment = {"GOCACHE": str(scratch / "objects"), **os.environ, "GOROOT": str(goroot)}
    environment |= {"GOPATH": str(scratch / "go"), "GO111MODULE": "off", "CGO_ENABLED": "0", "GOFLAGS": "-trimpath"}
    for arguments in (
        ("test", "-c", "-vet=off", "-ldflags=-s -w", "-o", specs, "./test/e2e"),
        ("build", "-ldflags=-s -w", "-o", root / "agnhost", "./test/images/agnhost"),
    ):
        run_step("nice", goroot / "bin/go", *arguments, directory=tree, environment=environment)
    for file in (tree / "test/images/agnhost/porter").glob("localhost.*"):
        shutil.copy(file, root)


def _pack_agnhost(root: Path, image: Path) -> None:
    """Do what the packages' scripts would, and write the image."""
    run_step("chroot", root, "/bin/busybox", "--install", "-s", "/bin", directory=root)
    (root / "usr/bin/nc").symlink_to("/bin/nc.openbsd")
    (root / "etc/passwd").write_text("root:x:0:0::/:/bin/sh\n")
    for name in ("tmp", "uploads"):
        (root / name).mkdir(exist_ok=True)
    layer = root.with_suffix(".tar")
    run_step("tar", "--create", "--file", layer, "--exclude=./usr/share", ".", directory=root)
    path = "PATH=/usr/sbin:/usr/bin:/sbin:/bin"
    pack_image(image, AGNHOST, layer.read_bytes(), {"Entrypoint": ["/agnhost"], "Cmd": ["pause"], "Env": [path]})
