"""Forwards a local port to the web page of a hubble pod, through the API server."""

import re
import subprocess
from collections.abc import Callable
from typing import Final

from cilia.cli.commands.kubernetes.pods import control_plane_pods, ready_pods
from cilia.cli.commands.kubernetes.programs import ProgramFailed, Programs
from cilia.runtime.errors import Unavailable

_FORWARDING_RE: Final = re.compile(r"Forwarding from (\S+) ->")
_READ_TOKEN: Final = 'cat "${CILIA_WEB_TOKEN_FILE:-${1:-$(ls -t /tmp/hubble-*/token | head -n 1)}}"'
"""By default, each hubble process writes its token into a new temporary directory."""


def forward_page(programs: Programs, port: int, show_link: Callable[[str], None]) -> None:
    """Forward a port of 127.0.0.1 until interrupted; with 0, kubectl picks a free one.

    Raises:
        Unavailable: No pod serves the page.
        ProgramFailed: The port is in use, or the connection to the pod was lost.
    """
    pods = ready_pods(programs, "hubble") or [pod for pod in control_plane_pods(programs, "hubble") if pod.is_ready]
    if not pods:
        advice = "'cilia upgrade --set services.hubble.enabled=true' starts hubble"
        raise Unavailable("the web UI", f"no hubble pod is ready in namespace {programs.namespace}; {advice}")
    name, settings = pods[0].metadata.name, pods[0].environment_of("hubble")
    listen = settings.get("CILIA_WEB_LISTEN", "127.0.0.1:12000")
    host, _, remote = listen.rpartition(":")
    if host not in ("127.0.0.1", "localhost", "0.0.0.0", "[::]", "[::1]"):
        raise Unavailable(
            "the web UI",
            f"the hubble component's setting web.listen is {listen!r}, but kubectl forwards only to localhost",
        )
    token_file = settings.get("CILIA_WEB_TOKEN_FILE", "")
    token = programs.kubectl("exec", name, "--", "sh", "-ec", _READ_TOKEN, "sh", token_file).strip()
    scheme = "https" if settings.get("CILIA_WEB_TLS") else "http"
    command = programs.command("kubectl", "port-forward", "--address=127.0.0.1", name, f"{port or ''}:{remote}")
    last = "kubectl port-forward ended"
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as kubectl:
        try:
            for last in kubectl.stdout or ():
                if found := _FORWARDING_RE.match(last):
                    show_link(f"{scheme}://{found[1]}/#token={token}")
        finally:
            kubectl.kill()
    raise ProgramFailed("kubectl", last.strip())
