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
from cilia.files.disk import set_aside, sync_files
from services.agent.cni.request import ANNOTATIONS, HOOK, PLUGIN, VERSIONS
from services.agent.config import CniConfig

log = logging.getLogger(__name__)

PROGRAM: Final = Path(cilia.__file__).parent / "cni" / PLUGIN
OLDEST_VERSION: Final = "0.4.0"
"""Version that all runtimes speak which we know of, down to Debian 11's."""
HOOK_FILE: Final = "cilia.json"
CHAINED: Final[dict[str, dict[str, Any]]] = {
    "portmap": {"capabilities": {"portMappings": True}},
}
"""Plugins that may follow, with what runtimes tell them."""


class Named(Struct, frozen=True):
    """A plugin of a configuration."""

    type: str = ""


class Hooked(Struct, frozen=True):
    """A program that is called as a hook."""

    path: str = ""


class Listed(Struct, frozen=True):
    """A configuration of plugins, or a hook's, as far as it says whose it is."""

    plugins: tuple[Named, ...] = ()
    hook: Hooked = Hooked()


def configuration(config: CniConfig, socket: Path, deletions: Path, *, for_kubernetes: bool) -> bytes:
    """Return the list of plugins that runtimes read; for Kubernetes we serve the host ports, unless
    ``portmap`` follows.
    """
    capabilities = {ANNOTATIONS: True, "bandwidth": True}
    if for_kubernetes and "portmap" not in config.chained:
        capabilities["portMappings"] = True
    if not for_kubernetes:
        capabilities["aliases"] = True
    own = {"type": PLUGIN, "capabilities": capabilities, "socket": str(socket), "deletions": str(deletions)}
    network: dict[str, Any] = {"cniVersion": OLDEST_VERSION, "name": config.network}
    if not config.chained:  # others may not speak all of them
        network["cniVersions"] = [each for each in VERSIONS if each >= OLDEST_VERSION]
    network["plugins"] = [own, *({"type": name, **CHAINED.get(name, {})} for name in config.chained)]
    return msgspec.json.format(msgspec.json.encode(network), indent=2) + b"\n"


def hook(config: CniConfig, socket: Path) -> bytes:
    """Return the file by which podman calls the program as a hook, for containers with annotations
    of ours.

    Other runtimes that read such files tell the plugin itself what their pods' owners may say.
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


def places(config: CniConfig) -> dict[str, Path]:
    """Return the files by which runtimes call the program, by the setting that wants each."""
    wanted = {"configuration": config.configuration, "hooks": config.hooks and f"{config.hooks}/{HOOK_FILE}"}
    return {setting: Path(path) for setting, path in wanted.items() if path}


def install(config: CniConfig, socket: Path, deletions: Path, *, for_kubernetes: bool = False) -> str:
    """Have the program in place, and then what has runtimes call it; return why that can't be, or
    an empty text. Blocks until the disk has them.
    """
    listed = configuration(config, socket, deletions, for_kubernetes=for_kubernetes)
    contents = {"configuration": listed, "hooks": hook(config, socket)}
    try:
        for setting, path in places(config).items():
            if not is_ours(path):
                return f"{path} was not written by Cilia: remove it, or set cni.{setting} to another path"
            _install(Path(config.programs) / PLUGIN, PROGRAM.read_bytes(), 0o755)
            _install(path, contents[setting], 0o644)
    except OSError as error:
        return f"failed to install the CNI plugin: {error}"
    return ""


def uninstall(config: CniConfig) -> None:
    """Remove what is installed, if it is ours. Runtimes take another network then."""
    for path in places(config).values():
        if path.exists() and is_ours(path):
            path.unlink(missing_ok=True)
            (Path(config.programs) / PLUGIN).unlink(missing_ok=True)
            log.info("uninstalled the CNI plugin", extra={"removed": str(path)})


def is_ours(path: Path) -> bool:
    """Tell whether a configuration is ours to write: it calls our plugin, or there is none.

    One that can't be read is set aside.
    """
    try:
        listed = msgspec.json.decode(path.read_bytes(), type=Listed)
    except FileNotFoundError:
        return True
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        set_aside(path, error)
        return True
    return Path(listed.hook.path).name == PLUGIN or any(plugin.type == PLUGIN for plugin in listed.plugins)


def _install(path: Path, data: bytes, mode: int) -> None:
    """Put a file in place of the one before, which may be running; it is whole at any time."""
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
