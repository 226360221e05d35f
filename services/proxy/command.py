"""Builds Envoy's command line with its bootstrap configuration, and a fingerprint of its program
and settings. A running Envoy is replaced when the fingerprint changes.
"""

import hashlib
import os
import shutil
from pathlib import Path
from typing import Final

import msgspec

from cilia.envoy.xds.messages import Message
from cilia.envoy.xds.startup import HEAP, base_bootstrap, command_line, resource_monitors
from cilia.model.http.files import ProxySettings
from cilia.runtime.errors import Failure
from services.proxy.library import library_digest
from services.proxy.quotas import PRESSURE_HEAP, STREAM_RESET_HEAP
from services.proxy.resources.stream_reports import OPEN_REQUESTS, marker_listener, pipe_name

WORKING_DIRECTORY: Final = Path("/proc/self/cwd")
CHAIN_DRAIN_SECONDS: Final = 10
_EXEMPT: Final = {"ignore_global_conn_limit": True, "bypass_overload_manager": True}
"""Fields of a listener that the supervisor needs."""
RESET_STREAMS: Final = "envoy.overload_actions.reset_high_memory_stream.count"
"""Name of a counter. The resets free memory so quickly that the supervisor may miss the peak."""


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
    config["static_resources"]["listeners"] = [markers | _EXEMPT]
    config["overload_manager"] = _overload_manager(settings)
    return command_line(os.path.abspath(program), config, workers=settings.workers, drain_seconds=CHAIN_DRAIN_SECONDS)


def fingerprint(settings: ProxySettings) -> str:
    """Identify the command line, program, library and container. Raises Failure or OSError."""
    command = envoy_command(settings, 0)
    file = os.stat(command[0])
    container = os.environ.get("ENVOY_CONTAINER", "")  # set by cilia-proxy-on-demand
    facts = command, file.st_ino, file.st_size, file.st_mtime_ns, library_digest()
    return hashlib.blake2b(msgspec.json.encode(facts), digest_size=12).hexdigest() + container


def bootstrap(*, node_id: str, xds_socket: str | Path) -> Message:
    """Return the file with which Envoy starts. It fetches all else by delta ADS."""
    statistics = [{"prefix": prefix} for prefix in ("server.", "listener_manager.", "filesystem.")]
    statistics += [{"suffix": OPEN_REQUESTS}, {"exact": RESET_STREAMS}]
    return base_bootstrap(node_id, xds_socket, statistics) | {
        # Envoy obeys or removes the headers with this prefix. It does not obey x-envoy-*.
        "header_prefix": "x-cilia-proxy",
    }


def _overload_manager(settings: ProxySettings) -> Message:
    """Return the limits that Envoy enforces by itself, even while no supervisor runs."""
    scaled = {"scaling_threshold": STREAM_RESET_HEAP, "saturation_threshold": PRESSURE_HEAP}
    when_full = [{"name": HEAP, "threshold": {"value": 1.0}}]
    points = "tcp_listener_accept", "http1_server_abort_dispatch", "http_connection_manager_decode_headers"
    return resource_monitors(settings.max_memory_mib, settings.max_connections) | {
        "actions": [
            {"name": "envoy.overload_actions.reset_high_memory_stream", "triggers": [{"name": HEAP, "scaled": scaled}]}
        ],
        "loadshed_points": [{"name": f"envoy.load_shed_points.{each}", "triggers": when_full} for each in points],
    }
