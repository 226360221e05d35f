"""Installs the CNI plugin's binary, and the configuration files that make runtimes call it.

The files are written atomically, once the agent can connect pods. They remain when the agent exits,
because a runtime would otherwise fall back to another network that enforces no policy.
"""

import logging
import os
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import Struct

import cilia
from cilia.runtime.files.disk import rename_damaged, sync_files
from services.agent.features.cni.request import ANNOTATIONS, HOOK, PLUGIN, VERSIONS
from services.agent.features.cni.settings import CniConfig

log = logging.getLogger(__name__)

PROGRAM: Final = Path(cilia.__file__).parent / "kernel/cni" / PLUGIN
OLDEST_VERSION: Final = "0.4.0"
"""The CNI version that all known runtimes support, including those of Debian 11."""
HOOK_FILE: Final = "cilia.json"
CHAINED_PLUGINS: Final[dict[str, dict[str, Any]]] = {
    "portmap": {"capabilities": {"portMappings": True}},
}
"""Extra configuration for plugins that are chained after Cilia's."""


class PluginEntry(Struct, frozen=True):
    """A plugin of a configuration."""

    type: str = ""


class HookProgram(Struct, frozen=True):
    """A program that is called as a hook."""

    path: str = ""


class InstalledConfig(Struct, frozen=True):
    """The fields of a CNI configuration or hook file that show whether Cilia wrote it."""

    plugins: tuple[PluginEntry, ...] = ()
    hook: HookProgram = HookProgram()


def render_conflist(config: CniConfig, socket: Path, deletions: Path, *, for_kubernetes: bool) -> bytes:
    """Return the contents of the CNI configuration list.

    On Kubernetes, Cilia implements host ports itself unless ``portmap`` is chained.
    """
    capabilities = {ANNOTATIONS: True, "bandwidth": True}
    if for_kubernetes and "portmap" not in config.chained:
        capabilities["portMappings"] = True
    if not for_kubernetes:
        capabilities["aliases"] = True
    own = {"type": PLUGIN, "capabilities": capabilities, "socket": str(socket), "deletions": str(deletions)}
    network: dict[str, Any] = {"cniVersion": OLDEST_VERSION, "name": config.network}
    if not config.chained:  # chained plugins may not support all versions
        network["cniVersions"] = [each for each in VERSIONS if each >= OLDEST_VERSION]
    network["plugins"] = [own, *({"type": name, **CHAINED_PLUGINS.get(name, {})} for name in config.chained)]
    return msgspec.json.format(msgspec.json.encode(network), indent=2) + b"\n"


def render_oci_hook(config: CniConfig, socket: Path) -> bytes:
    """Return the OCI hook file that makes podman call Cilia for annotated containers.

    The hook matches only podman. Other runtimes that read hook files pass the permitted annotations
    to the CNI plugin.
    """
    found = {
        "version": "1.0.0",
        "hook": {
            "path": str(Path(config.programs) / PLUGIN),
            "args": [PLUGIN, str(socket)],
            "env": [f"CNI_COMMAND={HOOK}"],
        },
        "when": {"annotations": {"^cilia\\.io/": "", "^io\\.container\\.manager$": "^libpod$"}},
        "stages": ["createRuntime"],
    }
    return msgspec.json.format(msgspec.json.encode(found), indent=2) + b"\n"


def config_paths(config: CniConfig) -> dict[str, Path]:
    """Return the paths of the enabled CNI configuration and hook file, keyed by setting."""
    wanted = {"configuration": config.configuration, "hooks": config.hooks and f"{config.hooks}/{HOOK_FILE}"}
    return {setting: Path(path) for setting, path in wanted.items() if path}


def install(config: CniConfig, socket: Path, deletions: Path, *, for_kubernetes: bool = False) -> str:
    """Install the binary and then its configuration files. Return an error or an empty string.

    Blocks until the files are synced to disk.
    """
    listed = render_conflist(config, socket, deletions, for_kubernetes=for_kubernetes)
    contents = {"configuration": listed, "hooks": render_oci_hook(config, socket)}
    try:
        for setting, path in config_paths(config).items():
            if not may_overwrite(path):
                return f"{path} was not written by Cilia: remove it, or set cni.{setting} to another path"
            _install(Path(config.programs) / PLUGIN, PROGRAM.read_bytes(), 0o755)
            _install(path, contents[setting], 0o644)
    except OSError as error:
        return f"failed to install the CNI plugin: {error}"
    return ""


def find_rival(configuration: Path) -> str:
    """Return the name of another network's configuration, if Kubernetes' runtimes prefer it.

    containerd and CRI-O use the first file by name.
    """
    names = (each.name for each in configuration.parent.iterdir() if each.suffix in (".conf", ".conflist", ".json"))
    return min((name for name in names if name < configuration.name), default="")


def uninstall(config: CniConfig) -> None:
    """Remove the files that Cilia installed. Runtimes then fall back to another network."""
    for path in config_paths(config).values():
        if path.exists() and may_overwrite(path):
            path.unlink(missing_ok=True)
            (Path(config.programs) / PLUGIN).unlink(missing_ok=True)
            log.info("uninstalled the CNI plugin", extra={"removed": str(path)})


def may_overwrite(path: Path) -> bool:
    """Return True if Cilia may write a configuration file: it is missing or calls Cilia's plugin.

    A file that cannot be decoded is set aside and counts as missing.
    """
    try:
        listed = msgspec.json.decode(path.read_bytes(), type=InstalledConfig)
    except FileNotFoundError:
        return True
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        rename_damaged(path, error)
        return True
    return Path(listed.hook.path).name == PLUGIN or any(plugin.type == PLUGIN for plugin in listed.plugins)


def _install(path: Path, data: bytes, mode: int) -> None:
    """Replace a file atomically. This also works for a binary that is running."""
    if path.exists() and path.read_bytes() == data and path.stat().st_mode & 0o777 == mode:
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    fresh = path.with_name(f".{path.name}.new")
    fresh.unlink(missing_ok=True)
    with fresh.open("xb") as file:
        file.write(data)
        file.flush()
        os.fchmod(file.fileno(), mode)
        os.fsync(file.fileno())
    fresh.replace(path)
    sync_files([path])
    log.info("installed %s", path)
