"""Runs Podman 4 on a test node, with the CNI network backend and private image storage."""

import subprocess
from pathlib import Path
from typing import Final

from cilia.cli.localcluster.layout import netns_path
from laboratory.runtimes.cgroups import remove_empty
from laboratory.runtimes.image import IMAGE, write_image

SETTINGS: Final = """
{settings}
cni_plugin_dirs = ["{programs}"]
network_config_dir = "{networks}"
[engine]
cgroup_manager = "cgroupfs"
hooks_dir = ["{hooks}"]
events_logger = "none"
lock_type = "file"
tmp_dir = "{directory}/tmp"
runtime = "runc"
[containers]
log_driver = "k8s-file"
default_ulimits = ["nofile=20000:20000", "nproc=32768:32768"]
"""
STORAGE: Final = '[storage]\ndriver = "overlay"\ngraphroot = "{0}/graph"\nrunroot = "{0}/run"\n'
FILES: Final = {"CONTAINERS_CONF": "containers.conf", "CONTAINERS_STORAGE_CONF": "storage.conf"}
"""Variable -> file of settings that it names."""


class Podman:
    """Podman of a node.

    Args:
        directory: Place for images, containers and settings.
        network: Network namespace of the node.
        programs: Directory of the plugins.
        networks: Directory of their configurations.
        hooks: Directory of hooks.
        settings: Group ``network`` of its settings, as users write it.
    """

    def __init__(
        self, directory: Path, network: str, *, programs: Path, networks: Path, hooks: Path, settings: str
    ) -> None:
        self._directory = directory
        self._network = network
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "containers.conf").write_text(
            SETTINGS.format(directory=directory, settings=settings, programs=programs, networks=networks, hooks=hooks)
        )
        (directory / "storage.conf").write_text(STORAGE.format(directory))
        self("load", "-i", str(write_image(directory)))

    def __call__(self, *arguments: str) -> str:
        """Run a podman command, and return its output. Raises subprocess.CalledProcessError."""
        settings = [f"{name}={self._directory / file}" for name, file in FILES.items()]
        command = ["nsenter", f"--net={netns_path(self._network)}", "env", *settings, "podman", *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=True, stdin=subprocess.DEVNULL).stdout

    def run(self, name: str, *options: str) -> None:
        """Start a container."""
        self("run", "-d", "--name", name, *options, IMAGE)

    def close(self) -> None:
        """Remove all containers, images and empty cgroups."""
        self("rm", "-af", "-t", "0")
        self("rmi", "-af")
        remove_empty("libpod_parent")
