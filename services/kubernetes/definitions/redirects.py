"""CRD schema of a CiliumLocalRedirectPolicy's spec. It mirrors the parser in
:mod:`cilia.balancing.redirects`.
"""

from typing import Final

from cilia.balancing.redirects import MAX_PORTS
from services.kubernetes.definitions.blocks import BOOLEAN, NUMBER_OR_TEXT, TEXT, choice, exactly_one, items, mapping
from services.kubernetes.definitions.selectors import ADDRESS, SELECTOR

_PORT: Final = mapping(
    {"port": NUMBER_OR_TEXT, "protocol": choice("TCP", "UDP"), "name": TEXT}, required=("port", "protocol")
)
_PORTS: Final = items(_PORT, MAX_PORTS)
_MATCHERS: Final = {
    "addressMatcher": mapping({"ip": ADDRESS, "toPorts": _PORTS}, required=("ip", "toPorts")),
    "serviceMatcher": mapping({"serviceName": TEXT, "namespace": TEXT, "toPorts": _PORTS}, required=("serviceName",)),
}
_BACKEND: Final = {"localEndpointSelector": SELECTOR, "toPorts": _PORTS}
_FIELDS: Final = {
    "redirectFrontend": mapping(_MATCHERS, exactly_one(*_MATCHERS)),
    "redirectBackend": mapping(_BACKEND, required=tuple(_BACKEND)),
    "skipRedirectFromBackend": BOOLEAN,
    "description": TEXT,
}
REDIRECT: Final = mapping(_FIELDS, required=("redirectFrontend", "redirectBackend"))
