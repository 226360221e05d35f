"""Demo step that allows an external server by its DNS name."""

import asyncio
import socket
from contextlib import closing
from typing import Final

from cilia.cli.localcluster.demo.changes import apply_policies
from cilia.cli.localcluster.demo.commands import show_command
from cilia.cli.localcluster.demo.dns import look_up, serve_names
from cilia.cli.localcluster.demo.screen import Style, align, print_title, say, styled
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.traffic import ATTEMPT_SECONDS
from cilia.kernel.reach.timeouts import sliced_timeout

ALLOWED_NAME: Final = "pay.example.test"
OTHER_NAME: Final = "ads.example.test"
HTTPS: Final = 443


async def allow_by_name(client: Machine, world: Machine) -> list[str]:
    """Connect before and after a lookup, and return the unexpected results."""
    print_title(f"Allow the cart to reach one external name: {ALLOWED_NAME}")
    apply_policies("examples/dns")
    address = world.ipv4
    with world.listen(HTTPS), closing(serve_names(world, {ALLOWED_NAME: address, OTHER_NAME: address})):
        steps = [
            (f"looks up {OTHER_NAME}", await look_up(client, address, OTHER_NAME), "NXDOMAIN", Style.RED),
            (f"connects to {address}:{HTTPS}", await connect(client, address), "dropped", Style.RED),
            (f"looks up {ALLOWED_NAME}", await look_up(client, address, ALLOWED_NAME), address, Style.GREEN),
            (f"connects to {address}:{HTTPS}", await connect(client, address), "connected", Style.GREEN),
        ]
    say(align((f"{client.name} {action}", styled(style, result)) for action, result, _, style in steps) + "\n")
    show_command(f"cilia fqdn list --pod {client.name}")
    return [f"{client.name} {action}: {result}" for action, result, expected, _ in steps if result != expected]


async def connect(client: Machine, address: str) -> str:
    """Open a TCP connection to the HTTPS port, and return ``connected`` or ``dropped``."""
    with closing(client.open_socket(socket.SOCK_STREAM, to=address)) as opened:
        try:
            async with sliced_timeout(ATTEMPT_SECONDS):
                await asyncio.get_running_loop().sock_connect(opened, (address, HTTPS))
        except TimeoutError:
            return "dropped"
    return "connected"
