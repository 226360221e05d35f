"""CRD schemas for the specs of L2 announcement policies and BGP objects.

Unknown fields are preserved, so that Cilia's parser rejects them and reports that in the object's
``Valid`` condition.
"""

from typing import Final

from cilia.balancing.bgp.advertisement import ADDRESS_TYPES, WELL_KNOWN
from cilia.balancing.bgp.values import ALL_32_BITS, FAMILIES
from cilia.contracts.announcement_objects import AdvertisementType
from services.kubernetes.definitions.blocks import BOOLEAN, TEXT, Schema, choice, explained, integer, items, lenient
from services.kubernetes.definitions.selectors import ADDRESS, SELECTOR

_NUMBER: Final = integer(0, ALL_32_BITS) | {"format": "int64"}
_PORT: Final = integer(1, 65535)


def _named(**fields: Schema) -> Schema:
    return lenient({"name": TEXT, **fields}, ("name",))


def _object(**fields: Schema) -> Schema:
    return lenient(fields)


def _spec(**fields: Schema) -> Schema:
    return explained(lenient(fields), {})


L2_POLICY: Final = _spec(
    serviceSelector=SELECTOR,
    nodeSelector=SELECTOR,
    interfaces=items(TEXT),
    loadBalancerIPs=BOOLEAN,
    externalIPs=BOOLEAN,
)
_PEER: Final = _named(
    peerAddress=ADDRESS,
    peerASN=_NUMBER,
    peerConfigRef=_named(),
    autoDiscovery=_object(mode=choice("DefaultGateway"), defaultGateway=_object(addressFamily=choice(*FAMILIES))),
)
CLUSTER_CONFIG: Final = _spec(
    nodeSelector=SELECTOR, bgpInstances=items(_named(localASN=_NUMBER, localPort=_PORT, peers=items(_PEER)))
)
PEER_CONFIG: Final = _spec(
    transport=_object(peerPort=_PORT, sourceInterface=TEXT),
    timers=_object(connectRetryTimeSeconds=_NUMBER, holdTimeSeconds=_NUMBER, keepAliveTimeSeconds=_NUMBER),
    authSecretRef=TEXT,
    gracefulRestart=_object(enabled=BOOLEAN, restartTimeSeconds=integer(1, 4095)),
    ebgpMultihop=integer(1, 255),
    families=items(_object(afi=choice(*FAMILIES), safi=choice("unicast"), advertisements=SELECTOR)),
)
_ENTRY: Final = _object(
    advertisementType=choice(*(each.value for each in AdvertisementType)),
    selector=SELECTOR,
    service=_object(
        addresses=items(choice(*ADDRESS_TYPES)),
        aggregationLengthIPv4=integer(0, 32),
        aggregationLengthIPv6=integer(0, 128),
    ),
    interface=_named(),
    attributes=_object(
        communities=_object(standard=items(TEXT), wellKnown=items(choice(*WELL_KNOWN)), large=items(TEXT)),
        localPreference=_NUMBER,
    ),
)
ADVERTISEMENT: Final = _spec(advertisements=items(_ENTRY))
_OWN_PEER: Final = _named(localAddress=ADDRESS, localPort=_PORT)
OVERRIDE: Final = _spec(
    bgpInstances=items(_named(routerID=ADDRESS, localASN=_NUMBER, localPort=_PORT, peers=items(_OWN_PEER)))
)
