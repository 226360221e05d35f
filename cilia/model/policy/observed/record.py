"""Parses and validates recorded flows from the output of ``cilia flows -o json``."""

import re
from ipaddress import ip_address, ip_network
from typing import Final

import msgspec

from cilia.contracts.flows import PolicyVerdict, RecordedFlow
from cilia.contracts.http_requests import UNKNOWN, RequestSummary
from cilia.contracts.identities import Reserved
from cilia.contracts.labels import parse_labels
from cilia.contracts.protocols import IpProtocol, protocol_number
from cilia.contracts.times import parse_rfc3339
from cilia.manifests.errors import PolicyError
from cilia.model.http.limits import compile_expression
from cilia.model.policy.explain.names import ROOT, is_name
from cilia.model.policy.explain.request_input import TOKEN

_BAD_VERDICT: Final = re.compile(r"Invalid enum value (?P<value>.*) - at `\$\[(?P<flow>\d+)\]\.verdict`")
_FLOWS_DECODER: Final = msgspec.json.Decoder(list[RecordedFlow])


class _Timestamps(msgspec.Struct):
    """A flow's timestamps as the CLI prints them. Messages on the bus have them as integers."""

    first: str | None = None
    last: str | None = None


class BadFlows(PolicyError):
    """Recorded flows are invalid. The message has the location and the reason."""

    def __init__(self, source: str, reason: str) -> None:
        super().__init__(f"{source}: {reason}")


def read_flows(text: str, source: str) -> list[RecordedFlow]:
    """Read recorded flows as ``cilia flows -o json`` prints them.

    Raises:
        BadFlows: The format or a value is invalid. The message names the flow and the field.
    """
    try:
        flows, times = _FLOWS_DECODER.decode(text), msgspec.json.decode(text, type=list[_Timestamps])
    except msgspec.DecodeError as error:
        raise BadFlows(source, _describe_error(error)) from error
    for number, flow in enumerate(flows):
        try:
            _check_flow(flow)
            seen = msgspec.structs.asdict(times[number]).items()
            flows[number] = msgspec.structs.replace(
                flow, **{f"{at}_ns": parse_rfc3339(time) for at, time in seen if time}
            )
        except ValueError as error:
            raise BadFlows(source, f"flow {number}: {error}") from error
    return flows


def _describe_error(error: msgspec.DecodeError) -> str:
    """Describe a decoding error. An unknown verdict is reported like the other invalid fields."""
    verdict = _BAD_VERDICT.fullmatch(str(error))
    if verdict is None:
        return str(error)
    return f"flow {verdict['flow']}: verdict: {verdict['value']} is not one of {', '.join(PolicyVerdict)}"


def _check_flow(flow: RecordedFlow) -> None:
    if not 0 <= flow.port <= 65_535:
        raise ValueError(f"port: {flow.port} is not in 0..65535")
    protocol_number(flow.protocol)
    for field, end, egress in (("source", flow.source, True), ("destination", flow.destination, False)):
        if end.node and (flow.egress != egress or Reserved.HOST.label not in end.labels):
            raise ValueError(
                f"{field}.node: {end.node!r} needs the label reserved:host, and 'egress' {str(egress).lower()}"
            )
    if flow.request:
        _check_request(flow, flow.request)
    query = () if flow.query in ("", "*") else (flow.query.removeprefix("*."),)
    for field, names in (("query", query), ("destination.names", flow.destination.names)):
        for name in names:
            if name not in ("", ROOT) and not is_name(name):
                raise ValueError(f"{field}: {name!r} is not a DNS name in lower case without a final dot")
    for end in (flow.source, flow.destination):
        if end.address:
            ip_address(end.address)
        elif not end.labels:
            raise ValueError("the source or destination has neither labels nor an address")
        parse_labels(end.labels)
        for prefix in end.prefixes:
            ip_network(prefix)


def _check_request(flow: RecordedFlow, request: RequestSummary) -> None:
    if flow.query or protocol_number(flow.protocol) != IpProtocol.TCP:
        raise ValueError("request: needs the protocol TCP, and cannot be combined with the DNS field 'query'")
    if request.method != UNKNOWN and not TOKEN.fullmatch(request.method) and (request.method or not request.is_tls):
        raise ValueError(f"request.method: {request.method!r} is not an HTTP method")
    if request.path[:1] not in "/*" or "?" in request.path:
        raise ValueError(f"request.path: {request.path!r} must be a URL path without a query string")
    if request.path_pattern and compile_expression(request.path_pattern) is None:
        raise ValueError(f"request.path_pattern: {request.path_pattern!r} is not valid RE2")
    if (name := request.server_name) not in ("", "*") and not is_name(name.removeprefix("*.")):
        raise ValueError(f"request.server_name: {name!r} is not a DNS name in lower case without a final dot")
    if name and not request.is_tls:
        raise ValueError(f"request.server_name: {name!r} is allowed only if request.is_tls is true")
