"""Sets the sysctls that the data plane needs, mainly IP forwarding.

The kernel's route lookup for BPF programs works only on devices that forward. The settings stay
when the agent stops, because pods depend on them.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

NET: Final = Path("/proc/sys/net")


def enable_forwarding(devices: Iterable[str], *, ipv6: bool) -> list[str]:
    """Turn on forwarding for the host, for new devices and for ``devices``.

    Returns:
        The sysctls that were changed.

    Raises:
        OSError: A sysctl cannot be written.
    """
    scopes = ("all", "default", *devices)
    changed = [name for scope in scopes for name in _write(f"ipv4/conf/{scope}/forwarding", "1")]
    if ipv6:
        if _read("ipv6/conf/all/forwarding") == "0":
            changed += _keep_router_advertisements()
        changed += _write("ipv6/conf/all/forwarding", "1") + _write("ipv6/conf/default/forwarding", "1")
        for device in scopes[2:]:
            if _read(f"ipv6/conf/{device}/forwarding") == "0":
                changed += _keep_router_advertisements(device) + _write(f"ipv6/conf/{device}/forwarding", "1")
    return changed


def strict_rp_filter(device: str) -> str:
    """Return a device's own rp_filter if its filter is strict, and an empty text otherwise."""
    value = _read(f"ipv4/conf/{device}/rp_filter")
    return value if max(value, _read("ipv4/conf/all/rp_filter")) == "1" else ""


def loosen_rp_filter(device: str) -> None:
    """Make a device's reverse path filter loose if it is strict."""
    if strict_rp_filter(device):
        _write(f"ipv4/conf/{device}/rp_filter", "2")


def restore_rp_filter(device: str, value: str) -> None:
    """Set a device's rp_filter if it is still loose."""
    if _read(f"ipv4/conf/{device}/rp_filter") == "2":
        _write(f"ipv4/conf/{device}/rp_filter", value)


def enable_ipv6(device: str) -> None:
    """Turn on IPv6 for one of Cilia's devices, on a host that turns it off by default.

    Raises:
        OSError: The sysctl cannot be written.
    """
    _write(f"ipv6/conf/{device}/disable_ipv6", "0")


def _keep_router_advertisements(pattern: str = "*") -> list[str]:
    """Let the devices that accept router advertisements go on doing so once they forward.

    With ``accept_ra`` at 1, turning on forwarding deletes the default routes that the host has
    learnt. The entry ``default`` is included, for devices that are created again later.
    """
    return [
        name
        for scope in sorted(each.name for each in (NET / "ipv6/conf").glob(pattern))
        if (_read(f"ipv6/conf/{scope}/accept_ra"), _read(f"ipv6/conf/{scope}/forwarding")) == ("1", "0")
        for name in _write(f"ipv6/conf/{scope}/accept_ra", "2")
    ]


def _read(name: str) -> str:
    """Return a sysctl, or an empty text if its device is gone or has no such address family."""
    try:
        return (NET / name).read_text().strip()
    except FileNotFoundError:
        return ""


def _write(name: str, value: str) -> list[str]:
    """Set a sysctl that has another value; return its dotted name in a list if it did."""
    if _read(name) in (value, ""):
        return []
    dotted = f"net.{name.replace('/', '.')}"
    try:
        (NET / name).write_text(value)
    except OSError as error:
        raise OSError(error.errno, f"failed to set the sysctl {dotted} to {value}: {error.strerror}") from error
    return [dotted]
