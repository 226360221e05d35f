"""Runs ``cilia policy diff`` in a subprocess on policies pasted into the web page.

The command evaluates untrusted rules against all recorded flows, policies and endpoints. A thread
would share the interpreter with Hubble's API, and could be neither limited nor killed.
"""

import asyncio
import os
import resource
import sys
from asyncio.subprocess import PIPE
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from msgspec import Raw, json

from cilia.bus import BusConfig
from cilia.runtime.errors import BadInput, Unavailable
from services.hubble.web.messages import Trial

TIMEOUT_SECONDS: Final = 120.0
MEMORY_BYTES: Final = 2 << 30
NICENESS: Final = 5
_PROGRESS: Final = ("connecting", "waiting", "reading", "evaluating")


def diff_command(cluster: str, nats: BusConfig) -> tuple[str, ...]:
    """Return the ``policy diff`` command that reads standard input and uses hubble's
    credentials.
    """
    urls = () if nats.servers_file else ("--nats", ",".join(nats.urls))
    bus = ("--cluster", cluster, *urls, *(("--tls", str(nats.tls)) if nats.tls else ()))
    diff = ("policy", "diff", "--file=-", "--fail-on=never", "--output=json")
    files = {"CA_FILE": nats.ca_file, "CERTIFICATE_FILE": nats.certificate_file, "KEY_FILE": nats.key_file}
    files["SERVERS_FILE"] = str(nats.servers_file or "")
    given = [f"CILIA_NATS_{name}={path}" for name, path in files.items() if path]
    variables = ("env", *given) if given else ()
    return (*variables, sys.executable, "-P", "-m", "cilia.cli.commands.cli", *diff, *bus)


async def evaluate_policies(command: Sequence[str], text: bytes) -> Trial:
    """Evaluate pasted policies against the recorded flows.

    Raises:
        BadInput: The policies are invalid. The message gives the position.
        Unavailable: A component does not respond, or the time or memory limit was exceeded.
    """
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("CILIA_", "COLUMNS"))}
    process = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, stderr=PIPE, env=environment)
    try:
        with suppress(ProcessLookupError, PermissionError):  # it has exited, or already has stricter limits
            resource.prlimit(process.pid, resource.RLIMIT_DATA, (MEMORY_BYTES, MEMORY_BYTES))
            os.setpriority(os.PRIO_PROCESS, process.pid, NICENESS)
        async with asyncio.timeout(TIMEOUT_SECONDS):
            result, said = await process.communicate(text)
    except TimeoutError:
        raise Unavailable(
            "what-if", f"timed out after {TIMEOUT_SECONDS:g} s; 'cilia policy diff' has no time limit"
        ) from None
    finally:
        if process.returncode is None:
            process.kill()
            await process.communicate()
    lines = [line.removeprefix("cilia: ") for line in said.decode(errors="replace").splitlines()]
    if not process.returncode:
        return Trial(Raw(json.format(result, indent=-1)), [line for line in lines if not line.startswith(_PROGRESS)])
    if process.returncode == BadInput.exit_code:
        mistakes = [line.removeprefix("<stdin>:").strip() for line in lines if line.startswith("<stdin>:")]
        raise BadInput("policy", "\n".join(mistakes or lines[-1:]))
    raise Unavailable("what-if", lines[-1] if lines else "the process that evaluates the policy was killed")
