"""The features that a GatewayClass reports, by the names of Gateway API's conformance suite."""

from typing import Final

_EXTENSIONS: Final = {
    "BackendTLSPolicy": "SANValidation",
    "Gateway": """AddressEmpty BackendClientCertificate FrontendClientCertificateValidation
        FrontendClientCertificateValidationInsecureFallback HTTPListenerIsolation
        HTTPSListenerDetectMisdirectedRequests InfrastructurePropagation Port8080 StaticAddresses""",
    "GRPCRoute": "NamedRouteRule",
    "HTTPRoute": """303RedirectStatusCode 307RedirectStatusCode 308RedirectStatusCode BackendProtocolH2C
        BackendProtocolWebSocket BackendRequestHeaderModification BackendTimeout CORS DestinationPortMatching
        HostRewrite MethodMatching NamedRouteRule ParentRefPort PathRedirect PathRewrite PortRedirect
        QueryParamMatching RequestMirror RequestMultipleMirrors RequestPercentageMirror RequestTimeout
        ResponseHeaderModification Retry RetryBackendTimeout RetryConnectionError SchemeRedirect""",
    "ListenerSet": "",
    "ReferenceGrant": "",
    "TCPRoute": "",
    "TLSRoute": "ModeMixed ModeTerminate",
    "UDPRoute": "",
}
SUPPORTED_FEATURES: Final = tuple(
    sorted(kind + name for kind, names in _EXTENSIONS.items() for name in ("", *names.split()))
)
