"""Builds Envoy's command line, and a fingerprint of its program and settings. A running Envoy is
replaced when the fingerprint changes.
"""

import hashlib
import os
import shutil
from pathlib import Path
from typing import Final

import msgspec

from cilia.envoy.xds.startup import command_line
from cilia.model.http.files import ProxySettings
from cilia.runtime.errors import Failure
from services.proxy.library import library_digest
from services.proxy.resources.startup import EXEMPT, bootstrap, overload_manager
from services.proxy.resources.stream_reports import marker_listener, pipe_name

WORKING_DIRECTORY: Final = Path("/proc/self/cwd")
CHAIN_DRAIN_SECONDS: Final = 10


def xds_socket(slot: int) -> str:
    """Return the name of the abstract socket that serves ADS."""
    return f"xds-{slot}"


def admin_socket(slot: int) -> str:
    """Return the name of the abstract socket of Envoy's admin interface."""
    return f"admin-{slot}"


def marker_socket(slot: int) -> str:
    """Return the name of the abstract socket through which the supervisor reaches the workers."""
    return f"markers-{slot}"


def envoy_command(settings: ProxySettings, slot: int) -> list[str]:
    """Return the command line. Raises Failure if there is no such program."""
    if not (program := shutil.which(settings.envoy)):
        raise Failure(f"proxy.envoy = '{settings.envoy}': no such program")
    config = bootstrap(node_id=str(slot), xds_socket=f"@{xds_socket(slot)}")
    config["admin"] = {"address": {"pipe": {"path": f"@{admin_socket(slot)}"}}, "ignore_global_conn_limit": True}
    markers = marker_listener(f"@{marker_socket(slot)}", WORKING_DIRECTORY / pipe_name(slot))
    config["static_resources"]["listeners"] = [markers | EXEMPT]
    config["overload_manager"] = overload_manager(settings)
    return command_line(os.path.abspath(program), config, workers=settings.workers, drain_seconds=CHAIN_DRAIN_SECONDS)


def fingerprint(settings: ProxySettings) -> str:
    """Identify the command line, program, library and container. Raises Failure or OSError."""
    command = envoy_command(settings, 0)
    file = os.stat(command[0])
    container = os.environ.get("ENVOY_CONTAINER", "")  # set by cilia-proxy-on-demand
    facts = command, file.st_ino, file.st_size, file.st_mtime_ns, library_digest()
    return hashlib.blake2b(msgspec.json.encode(facts), digest_size=12).hexdigest() + container
