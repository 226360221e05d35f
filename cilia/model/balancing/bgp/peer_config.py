"""Parses CiliumBGPPeerConfig."""

import re
from typing import Final

from cilia.contracts.announcement_objects import PeerConfigSpec
from cilia.contracts.announcements import Bfd, PeerOptions
from cilia.manifests.documents import Field, Mapping
from cilia.manifests.formats import Format
from cilia.manifests.schemas import (
    BOOLEAN,
    PORT,
    TEXT,
    UINT32,
    choice,
    closed_spec,
    integer,
    items,
    open_object,
)
from cilia.model.balancing.bgp.values import FAMILIES, read_family, read_interface
from cilia.model.balancing.fields import read_port, read_selector_text, read_spec, read_subdomain, refuse_repeats
from cilia.model.policy.language.schemas.selectors import SELECTOR

BFD_ANNOTATION: Final = "cilia.io/bfd"
"""Annotation that turns BFD on. It is not a field, because Cilium would reject an unknown field."""
_FIELDS: Final = ("transport", "timers", "authSecretRef", "gracefulRestart", "ebgpMultihop", "families")
_DEFAULTS: Final = PeerOptions()


def read_peer_config(body: Mapping, name: str, _namespace: str) -> PeerConfigSpec:
    """Read a CiliumBGPPeerConfig."""
    spec = read_spec(body, *_FIELDS, annotations=(BFD_ANNOTATION,))
    transport = spec.inner("transport").only("peerPort", "localPort", "sourceInterface")
    if port := transport.get("localPort"):  # v2alpha1
        port.warn("has no effect; the kernel chooses the source port")
    timers = spec.inner("timers").only("connectRetryTimeSeconds", "holdTimeSeconds", "keepAliveTimeSeconds")
    hold = _read_number(timers, "holdTimeSeconds", range(3, 1 << 16), _DEFAULTS.hold_seconds)
    keepalive = min(hold // 3, _DEFAULTS.keepalive_seconds)
    families = spec.each("families", _read_family)
    refuse_repeats(spec, "families", "afi", (family for family, _ in families))
    options = PeerOptions(
        families=tuple(sorted(family for family, _ in families)) or _DEFAULTS.families,
        port=transport.read("peerPort", read_port, _DEFAULTS.port),
        source_interface=transport.read("sourceInterface", read_interface, ""),
        hold_seconds=hold,
        keepalive_seconds=_read_number(timers, "keepAliveTimeSeconds", range(1, hold + 1), keepalive),
        connect_retry_seconds=_read_number(
            timers, "connectRetryTimeSeconds", range(1, 1 << 31), _DEFAULTS.connect_retry_seconds
        ),
        multihop=_read_number(spec, "ebgpMultihop", range(1, 256), 1),
        restart_seconds=spec.read("gracefulRestart", _read_restart, 0),
        secret=spec.read("authSecretRef", read_subdomain, ""),
        bfd=body.inner("metadata").inner("annotations").read(BFD_ANNOTATION, _read_bfd, None),
    )
    selectors = tuple((family, selector) for family, selector in families if selector is not None)
    return PeerConfigSpec(name=name, options=options, advertisements=selectors)


def _read_number(body: Mapping, key: str, allowed: range, default: int) -> int:
    return body.read(key, lambda at: at.integer(allowed[0], allowed[-1]), default)


def _read_family(at: Field) -> tuple[int, str | None]:
    body = at.mapping().only("afi", "safi", "advertisements")
    body.require("safi").one_of(("unicast",))
    return read_family(body.require("afi")), body.read("advertisements", read_selector_text, None)


def _read_restart(at: Field) -> int:
    body = at.mapping().only("enabled", "restartTimeSeconds")
    seconds = _read_number(body, "restartTimeSeconds", range(1, 4096), 120)
    return seconds if body.require("enabled").boolean() else 0


def _read_bfd(at: Field) -> Bfd | None:
    if at.text() in ("true", "false"):
        return Bfd() if at.value == "true" else None
    found = re.fullmatch(r"([0-9]{1,3})x([0-9]{1,5})ms", at.text())
    if not (found and 2 <= int(found[1]) <= 255 and 10 <= int(found[2]) <= 60_000):
        at.refuse('must be "true", "false", or a multiplier (2 to 255) and an interval (10 to 60000 ms), as in 3x300ms')
    return Bfd(int(found[2]), int(found[1]))


_SCHEMA: Final = closed_spec(
    transport=open_object(peerPort=PORT, sourceInterface=TEXT),
    timers=open_object(connectRetryTimeSeconds=UINT32, holdTimeSeconds=UINT32, keepAliveTimeSeconds=UINT32),
    authSecretRef=TEXT,
    gracefulRestart=open_object(enabled=BOOLEAN, restartTimeSeconds=integer(1, 4095)),
    ebgpMultihop=integer(1, 255),
    families=items(open_object(afi=choice(*FAMILIES), safi=choice("unicast"), advertisements=SELECTOR)),
)
FORMAT: Final = Format(read_peer_config, _SCHEMA, category="ciliumbgp", annotations=(BFD_ANNOTATION,))
