"""Checks that ``cilia-dns`` serves with the settings that the agent has just written."""

from pathlib import Path
from typing import Final

from cilia.model.dns.files import STATUS_SOCKET
from services.agent.base.helper_process import read_socket

RESPONSE_SECONDS: Final = 0.5


async def why_not_serving(settings: Path) -> str:
    """Return why the role with this settings file does not work, or an empty string."""
    try:
        for _ in range(2):  # the first response may predate the file; the process reads it before the next
            report = await read_socket(settings.with_name(STATUS_SOCKET), RESPONSE_SECONDS)
    except (FileNotFoundError, ConnectionRefusedError):
        return "it is not running"
    except OSError:
        return "it does not respond"
    lines = report.decode(errors="replace").splitlines()
    return next((f"it reports: {line}" for line in lines if line.startswith(f"{settings.stem}:")), "")
