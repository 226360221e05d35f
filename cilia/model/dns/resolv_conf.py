"""Reads and writes resolv.conf(5), and the addresses of DNS servers."""

import os
import re
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from cilia.contracts.resolver import ResolvConf as ResolvConf

DNS_PORT: Final = 53
MAX_SERVERS: Final = 3
"""Number of servers that the C libraries use."""
_MAX_BYTES: Final = 65_536
_WITH_PORT: Final = re.compile(r"(?:\[(.+)\]|([^:]+)):([0-9]{1,5})")

Server = tuple[str, int]


def parse_resolv_conf(text: str) -> ResolvConf:
    """Parse a file's content. Invalid lines are skipped, as the C libraries do."""
    servers, search, options = [], [], list[str]()
    for line in text.splitlines():
        match re.split("[#;]", line)[0].split():
            case ["nameserver", address, *_]:
                with suppress(ValueError):
                    servers.append(str(ip_address(address)))
            case ["search" | "domain", *domains]:
                search = [each for each in domains if each != "."]
            case ["options", *given]:
                options += given
    return ResolvConf(tuple(servers), tuple(search), tuple(options))


def read_text(path: Path) -> str:
    """Return the start of a file. The size is limited, because a container can write its own."""
    with path.open(encoding="utf-8-sig", errors="replace") as file:
        return file.read(_MAX_BYTES)


def overwrite(path: Path, config: ResolvConf) -> None:
    """Write an existing file in place, because a container's bind mount refers to its inode."""
    with open(os.open(path, os.O_WRONLY | os.O_NOFOLLOW), "w", encoding="utf-8") as file:
        file.write(config.text())
        file.truncate()


def parse_server(text: str) -> Server:
    """Parse ``192.0.2.1``, ``192.0.2.1:5353``, ``2001:db8::1`` or ``[2001:db8::1]:5353``.

    Raises:
        ValueError: The address or the port is invalid.
    """
    found = _WITH_PORT.fullmatch(text)
    address, port = (found[1] or found[2], int(found[3])) if found else (text, DNS_PORT)
    if not 0 < port <= 65_535:
        raise ValueError("the port must be 1 to 65535")
    return str(ip_address(address)), port
