"""The soak's clients. Each makes one request without a retry, and raises an error if it fails."""

import socket
import subprocess
from contextlib import ExitStack
from http.client import HTTPException

from cilia.runtime.net.netns import NoNetworkNamespace
from laboratory.dns.servers import inside
from laboratory.traffic.capture import MARKER
from tests.cluster.http.web import connect
from tests.cluster.lookups import look_up
from tests.soak.manifests import GATEWAY_HOST, PLAIN

PAYLOAD = MARKER.decode() * 100
"""Larger than the MTU. The capture of the underlay looks for it."""
PATIENT_SECONDS = 8
"""Timeout of a request that must pass. On a busy machine it may be late, which is not lost."""
HASTY_SECONDS = 0.7


class NotServed(Exception):
    """The response is not the one that the server gives."""


def failure_of(request, must_pass):
    """Call ``request`` with a timeout. Return why it did not pass, or an empty string."""
    try:
        request(PATIENT_SECONDS if must_pass else HASTY_SECONDS)
    except (OSError, HTTPException, NotServed, NoNetworkNamespace) as error:
        return " ".join((f"{type(error).__name__}: {error}", *getattr(error, "__notes__", ())))
    return ""


def handshake(client, address, port, seconds):
    with connect(client, address, port, seconds=seconds):
        pass


def get(client, address, port, seconds, directory="/public"):
    with connect(client, address, port, seconds=seconds) as connection:
        _fetch(connection, directory)


def _path(directory):
    """Requests that may be denied are short, because the log of drops has their paths."""
    return f"{directory}/{PAYLOAD if directory == '/public' else MARKER.decode()}"


def _fetch(connection, directory):
    path = _path(directory)
    if (status := connection.status(path)) != 200 or connection.body != path.encode():
        raise NotServed(f"status {status}: {connection.body[:120]!r}")


class KeptConnection(ExitStack):
    """Sends all requests on one connection, and opens another only after a failure."""

    _connection = None

    def get(self, client, address, port, seconds):
        try:
            self._connection = self._connection or self.enter_context(connect(client, address, port, seconds=seconds))
            self._connection.sock.settimeout(seconds)
            _fetch(self._connection, "/public")
        except BaseException:
            self._connection = None
            self.close()
            raise


def echo(client, address, port, seconds, prefix=b""):
    message = prefix + (MARKER if prefix else PAYLOAD.encode())
    with client.open_socket(socket.SOCK_DGRAM, to=address) as opened:
        opened.settimeout(seconds)
        opened.connect((address, port))
        opened.send(message)
        if opened.recv(1 << 16) != message:
            raise NotServed("the echo differs")


def resolve(client, server, name, seconds, over="udp"):
    """Return a name's address in the family of the DNS server's address."""
    if not (
        found := look_up(client, name, "AAAA" if ":" in server else "A", server=server, over=over, seconds=seconds)
    ):
        raise NotServed(f"{name}: {'no response' if found is None else 'no address'}")
    return found[0]


def get_by_name(client, server, name, seconds, over="udp"):
    get(client, resolve(client, server, name, seconds, over), PLAIN, seconds)


def curl(client, address, trusted, seconds, directory="/public"):
    """Fetch a page from the gateway by HTTPS."""
    path, target = _path(directory), f"[{address}]" if ":" in address else address
    options = ("-qsS", "--noproxy", "*", "-m", str(seconds), "--cacert", str(trusted), "--capath", "/dev/null")
    command = ("curl", *options, "--resolve", f"{GATEWAY_HOST}:443:{target}", f"https://{GATEWAY_HOST}{path}")
    run = subprocess.run(inside(client, *command), capture_output=True, text=True, check=False)
    if run.stdout != path:
        raise NotServed(run.stderr.partition("\n")[0] or run.stdout[:120])
