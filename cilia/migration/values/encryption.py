"""Converts Cilium's Helm values for encryption. An encrypted cluster stays encrypted."""

from typing import Final

from cilia.contracts.migration import Support
from cilia.migration.values.conversion import Conversion
from cilia.migration.values.readers import boolean, one_of

ENABLED_KEY: Final = "encryption.enabled"
_TYPES: Final = ("wireguard", "ipsec", "ztunnel")
_WIREGUARD: Final = (
    "WireGuard is always strict, needs UDP 51871 and 51872, and does not interoperate with Cilium's; "
    "cilium_wg0 holds UDP 51871 until 'cilia migrate cleanup' removes it"
)
_NODES_TEXT: Final = "control-plane nodes encrypt too; the TCP ports of NATS, etcd and the API servers are exempt"


def convert_encryption(to: Conversion) -> None:
    """Convert the switch, from Helm values or from ``cilium-config``, and node encryption."""
    switches = {f"enable-{kind}": kind for kind in _TYPES}
    enabled = {key: kind for key, kind in switches.items() if to.read(key, boolean, False)}
    if to.read(ENABLED_KEY, boolean, False):
        enabled[ENABLED_KEY] = to.read("encryption.type", one_of(*_TYPES), "ipsec")  # Cilium's default
    for key, kind in enabled.items():
        if kind == "wireguard":
            to.report(key, Support.DIFFERENT, _WIREGUARD)
        else:
            to.report(key, Support.UNSUPPORTED, f"Cilia has no {kind}, so the values enable WireGuard. {_WIREGUARD}")
    to.accept("it is false", ENABLED_KEY, *switches)
    key = "encryption.nodeEncryption"
    if not enabled:
        given = to.installation.given
        options = (each for each in given if each.startswith(("encryption.strictMode.", "encryption.wireguard.")))
        to.accept("it has no effect, because encryption is off", key, *options)
        return
    to.write(ENABLED_KEY, True)
    if to.read(key, boolean, False):
        to.report(key, Support.DIFFERENT, _NODES_TEXT)
        to.write(key, True)
    to.accept("it is false", key)
