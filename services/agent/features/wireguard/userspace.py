"""The driver for wireguard-go, for tests and local clusters on a kernel without WireGuard.

Each device is a daemon with a control socket, which speaks lines of ``name=value``. The daemon
outlives the agent. It exits when its link or its socket is deleted.
"""

import errno
import fcntl
import logging
import os
import socket
import struct
import subprocess
import time
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from cilia.kernel.datapath.system_calls import copy_socket
from services.agent.features.wireguard.driver import Device, Peer
from services.agent.features.wireguard.host import (
    delete_link,
    explain_failure,
    is_port_bound,
    link_exists,
    require_free_port,
)

log = logging.getLogger(__name__)

TIMEOUT_SECONDS: Final = 20.0
_CREDENTIALS: Final = struct.Struct("iII")
_LAUNCH_SCRIPT: Final = 'mount -n -t tmpfs tmpfs /var/run && ln -s /proc/self/cwd /var/run/wireguard && exec "$@"'
"""wireguard-go always puts its socket into /var/run/wireguard. In a mount namespace of its own,
this script points that path to the working directory, so that nodes can use equal device names.
"""
SO_RCVBUFFORCE: Final = 33
BUFFER_BYTES: Final = 7 << 20
"""The size that later versions set themselves."""


class UserspaceDriver:
    """Implements :class:`services.agent.features.wireguard.driver.Driver`.

    Args:
        program: Path of wireguard-go.
        directory: The node's own directory for the control sockets. The driver creates it.
    """

    name = "wireguard-go"

    def __init__(self, program: str, directory: Path) -> None:
        self._program = program
        self._directory = directory

    def read(self, device: str) -> Device | None:
        """Return a device's state, or None if it does not exist."""
        if not link_exists(device):
            return None
        with explain_failure("read", device):
            return _parse_device(self._call(device, "get=1"))

    def create(self, device: str) -> None:
        """Create a device that is down and has no key."""
        with explain_failure("create", device):
            if link_exists(device):
                raise OSError(errno.EEXIST, "a network device of this name already exists")
            if not os.access(self._program, os.X_OK):
                raise OSError(errno.ENOENT, f"wireguard_go = {self._program!r} is not an executable file")
            self._directory.mkdir(0o700, parents=True, exist_ok=True)
            with self._stop_daemon(device) as lock:
                self._start_daemon(device, lock)
            self._call(device, "get=1")

    def delete(self, device: str) -> None:
        """Delete a device, if it exists, and wait until its daemon has exited."""
        with explain_failure("delete", device):
            delete_link(device)
            if (lock := self._directory / f"{device}.lock").exists():
                with self._stop_daemon(device):
                    lock.unlink()

    def generate_key(self, device: str) -> None:
        """Give a device a new private key."""
        with explain_failure("set the key of", device):
            self._call(device, "set=1", f"private_key={os.urandom(32).hex()}")

    def set_port(self, device: str, port: int) -> None:
        """Set a device's UDP port."""
        if (state := self.read(device)) and state.port == port:
            return
        with explain_failure("set the port of", device):
            require_free_port(port)
            self._call(device, "set=1", f"listen_port={port}")

    def enlarge_buffers(self, device: str) -> None:
        """Enlarge the daemon's receive buffers, if this process is permitted to."""
        with explain_failure("enlarge the buffers of", device):
            self._wait_for_port(device)
            daemon = self._find_daemon(device)  # it responds only after it has opened all its sockets
        try:
            enlarge_udp_buffers(daemon)
        except OSError as error:
            log.warning("failed to enlarge the buffers of wireguard-go, so %s may drop bursts: %s", device, error)

    def write_peers(self, device: str, changes: Mapping[str, Peer | None]) -> None:
        """Remove the peers with None, and then add or replace the others."""
        lines = [f"{_peer_line(key)}\nupdate_only=true\nremove=true" for key, peer in changes.items() if peer is None]
        for key, peer in changes.items():
            if peer:
                lines += [_peer_line(key), f"endpoint={peer.address}:{peer.port}", "replace_allowed_ips=true"]
                lines += [f"allowed_ip={each if '/' in each else each + _host_suffix(each)}" for each in peer.allowed]
        with explain_failure("write the peers of", device):
            self._call(device, "set=1", *lines)

    def start_handshakes(self, device: str, peers: Iterable[str]) -> None:
        """Send one keepalive to each peer, by switching its persistent keepalive on and off."""
        lines = [
            f"{_peer_line(key)}\nupdate_only=true\npersistent_keepalive_interval={seconds}"
            for key in peers
            for seconds in (25, 0)
        ]
        with explain_failure("start handshakes on", device):
            self._wait_for_port(device)
            self._call(device, "set=1", *lines)

    def _wait_for_port(self, device: str) -> None:
        """The daemon learns asynchronously that its link is up, and only then binds its port."""
        port = _parse_device(self._call(device, "get=1")).port
        _wait(lambda: is_port_bound(port), f"wireguard-go did not open UDP port {port}")

    def _find_daemon(self, device: str) -> int:
        """Return the ID of the process that responds on a control socket, or 0."""
        with self._connect(device) as control:
            control.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
            control.sendall(b"get=1\n\n")
            _, ancillary, _, _ = control.recvmsg(1, socket.CMSG_SPACE(_CREDENTIALS.size))
        return next((_CREDENTIALS.unpack(data)[0] for _, _, data in ancillary), 0)

    def _start_daemon(self, device: str, lock: int) -> None:
        program = Path(self._program).absolute()
        # With these variables, the daemon would stay in the foreground or keep the pipe open.
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("WG_", "LOG_LEVEL"))}
        try:
            subprocess.run(
                ("unshare", "--mount", "--propagation=slave", "sh", "-c", _LAUNCH_SCRIPT, "sh", program, device),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                cwd=self._directory,
                env=environment,
                pass_fds=(lock,),
                start_new_session=True,
                timeout=TIMEOUT_SECONDS,
                check=True,
            )
        except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as error:
            reason = (error.output or b"no output").decode(errors="replace").strip().rpartition("\n")[2]
            raise OSError(errno.EIO, f"{program} did not start: {reason}") from None

    @contextmanager
    def _stop_daemon(self, device: str) -> Iterator[int]:
        """Stop a device's daemon, and yield the lock that a daemon inherits and holds for life.

        A daemon deletes the socket's path when it exits, so its successor must not start earlier.
        """
        (self._directory / f"{device}.sock").unlink(missing_ok=True)
        with (self._directory / f"{device}.lock").open("w") as lock:
            _wait(lambda: _try_lock(lock.fileno()), "wireguard-go did not exit")
            yield lock.fileno()

    @contextmanager
    def _connect(self, device: str) -> Iterator[socket.socket]:
        with socket.socket(socket.AF_UNIX) as control:
            control.settimeout(TIMEOUT_SECONDS)
            directory = os.open(self._directory, os.O_PATH)  # a socket's path is limited to 107 bytes
            try:
                control.connect(f"/proc/self/fd/{directory}/{device}.sock")
            finally:
                os.close(directory)
            yield control

    def _call(self, device: str, *lines: str) -> str:
        with self._connect(device) as control:
            control.sendall("\n".join((*lines, "\n")).encode())
            response = bytearray()
            while not response.endswith(b"\n\n"):
                if not (received := control.recv(1 << 16)):
                    raise OSError(errno.ECONNRESET, "wireguard-go closed its control socket")
                response += received
        text, _, status = response.decode().rpartition("errno=")
        if code := abs(int(status)):
            raise OSError(code, os.strerror(code))
        return text


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _wait(condition: Callable[[], bool], problem: str) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise OSError(errno.ETIMEDOUT, f"{problem} within {TIMEOUT_SECONDS:g} s")
        time.sleep(0.005)


def _peer_line(key: str) -> str:
    return f"public_key={b64decode(key).hex()}"


def _host_suffix(prefix: str) -> str:
    return "/128" if ":" in prefix else "/32"


def _parse_device(text: str) -> Device:
    head, *sections = text.split("public_key=")
    own = dict(line.split("=") for line in head.split())
    public_key = _derive_public_key(own["private_key"]) if "private_key" in own else ""
    device = Device(public_key, int(own.get("listen_port", 0)), {}, {}, {})
    for section in sections:
        hex_key, *lines = section.split()
        key = b64encode(bytes.fromhex(hex_key)).decode()
        pairs = [line.split("=") for line in lines]
        fields = dict(pairs)
        address, _, port = fields.get("endpoint", ":0").rpartition(":")
        allowed = [value.removesuffix(_host_suffix(value)) for name, value in pairs if name == "allowed_ip"]
        device.peers[key] = Peer(address.strip("[]"), int(port), frozenset(allowed))
        device.received_bytes[key] = int(fields["rx_bytes"])
        if seconds := int(fields["last_handshake_time_sec"]):
            device.handshakes[key] = seconds + int(fields["last_handshake_time_nsec"]) / 1e9
    return device


def _derive_public_key(private_hex: str) -> str:
    # Imported here, because agents that use the kernel's WireGuard do not need the library.
    from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

    private = X25519PrivateKey.from_private_bytes(bytes.fromhex(private_hex))
    return b64encode(private.public_key().public_bytes_raw()).decode()


def enlarge_udp_buffers(pid: int) -> None:
    """Enlarge the receive buffer of each UDP socket of a process.

    Versions from before March 2023, such as Debian's, keep the kernel's default of about 200 KB.
    That holds a hundred datagrams, so the daemon drops packets whenever it has to wait for a CPU.

    Raises:
        OSError: The process has ended, or the caller may not copy its descriptors.
    """
    pidfd = os.pidfd_open(pid)
    try:
        for entry in Path(f"/proc/{pid}/fd").iterdir():
            if (opened := copy_socket(pidfd, int(entry.name))) is None:
                continue
            with opened:
                if opened.proto == socket.IPPROTO_UDP:
                    opened.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)
    finally:
        os.close(pidfd)
