"""Finds Cilium's iptables chains for IPv4 and IPv6, in both iptables-legacy and iptables-nft."""

import errno
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

from services.agent.programs.cilium_cleanup.leftover import Leftover

PROGRAMS: Final = ("iptables-nft", "ip6tables-nft", "iptables-legacy", "ip6tables-legacy")
_LEGACY_TABLES: Final = {"iptables-legacy": "ip_tables_names", "ip6tables-legacy": "ip6_tables_names"}
_CHAIN: Final = r"(?:OLD_)?CILIUM_(?:INPUT|OUTPUT|FORWARD|PRE|POST|TRANSIENT)(?:_\w+)?"
_TIMEOUT_SECONDS: Final = 60.0


def find_chains(program: str) -> Iterator[Leftover]:
    """Yield one item per table, which a single transaction removes.

    Raises:
        OSError: The program is missing or failed.
    """
    if program in _LEGACY_TABLES:
        names = Path("/proc/self/net", _LEGACY_TABLES[program])
        if not names.exists() or not names.read_bytes():
            return
    saved = _run(f"{program}-save")
    for table in re.findall(r"^# Table `(\w+)' (?:is|contains) incompatible", saved, re.MULTILINE):
        yield Leftover(program, table, None, "iptables cannot read all of this table; review it with nft")
    for table, text in re.findall(r"^\*(\w+)\n(.*?)^COMMIT$", saved, re.MULTILINE | re.DOTALL):
        if chains := re.findall(rf"^:({_CHAIN}) ", text, re.MULTILINE):
            jumps = re.findall(rf"^-A (.* -[jg] {_CHAIN})$", text, re.MULTILINE)
            lines = [f"*{table}", *(f"-D {rule}" for rule in jumps)]
            lines += [f"{action} {chain}" for action in ("-F", "-X") for chain in chains]
            remove = partial(_run, f"{program}-restore", "--noflush", "--wait", text="\n".join((*lines, "COMMIT\n")))
            yield Leftover(program, f"{table}: {', '.join(chains)}", remove)


def _run(program: str, *arguments: str, text: str = "") -> str:
    path = shutil.which(program, path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin")
    if path is None:
        raise OSError(errno.ENOENT, f"{program} is not installed")
    try:
        done = subprocess.run(
            [path, *arguments],
            input=text,
            capture_output=True,
            encoding="latin-1",
            timeout=_TIMEOUT_SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise OSError(errno.ETIMEDOUT, f"{program} timed out") from error
    if done.returncode:
        raise OSError(errno.EIO, f"{program}: {done.stderr.strip()}")
    return done.stdout
