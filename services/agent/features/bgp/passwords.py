"""Fetches the TCP MD5 passwords of this node's BGP sessions, from Kubernetes or from files."""

import asyncio
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Final

from cilia.bus import Bus
from cilia.contracts.bgp import KUBERNETES_BGP_PASSWORDS, GetPasswords, Passwords
from cilia.runtime.errors import Refused, Unavailable
from services.agent.base.config import Config

SECRETS_DIRECTORY: Final = "bgp-secrets"


async def fetch_passwords(config: Config, bus: Bus, names: Collection[str], known: Mapping[str, str]) -> Passwords:
    """Return the passwords. The known ones are kept unless their secrets are certainly gone."""
    if not names:
        return Passwords()
    if not config.kubernetes.enabled:
        return await asyncio.to_thread(_read_files, Path(config.state_directory, SECRETS_DIRECTORY), names)
    kept = {name: known[name] for name in names if name in known}
    try:
        response = await bus.call(KUBERNETES_BGP_PASSWORDS, GetPasswords(config.node), timeout=3.0)
    except (Refused, Unavailable) as error:
        return Passwords(kept, {name: str(error) for name in names if name not in kept})
    return Passwords({name: kept[name] for name in kept.keys() - response.missing} | response.found, response.missing)


def _read_files(directory: Path, names: Collection[str]) -> Passwords:
    passwords = Passwords()
    for name in names:
        try:
            passwords.found[name] = (directory / name).read_text("utf-8-sig", errors="replace").removesuffix("\n")
        except OSError as error:
            passwords.missing[name] = f"failed to read {directory / name}: {error.strerror}"
    return passwords
