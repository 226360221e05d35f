"""The warning about DNS servers that do not answer."""

import pytest

from cilia.abi.enums import EventKind
from cilia.abi.structs import Event
from services.agent.base.address import parse_packed
from services.agent.core.flows.dns_messages import UnansweredLookups

SECOND = 10**9
QUERY = Event.unpack(bytes(104))._replace(kind=EventKind.VERDICT, ifindex=7, destination=parse_packed("10.0.0.53"))


def queries(seconds, **fields):
    return [QUERY._replace(time_ns=each * SECOND, **fields) for each in seconds]


def test_silent_dns_server_is_reported_until_the_queries_stop():
    lookups = UnansweredLookups()
    lookups.add(queries(range(20)) + queries([20], is_reply=1, ifindex=8), 0)
    assert "DNS server 10.0.0.53 does not answer" in lookups.warning(20 * SECOND, lambda *_: 0)
    assert not lookups.warning(60 * SECOND, lambda *_: 0)


@pytest.mark.parametrize(
    ("messages", "omitted"),
    [
        pytest.param(queries(range(20)) + queries([20], is_reply=1), 0, id="answered"),
        pytest.param(queries(range(20)), 1, id="events of the answers were lost"),
        pytest.param(queries(range(20), kind=EventKind.DROP), 0, id="denied"),
        pytest.param(queries(range(10)), 0, id="short"),
        pytest.param(queries(range(0, 600, 60)), 0, id="rare"),
    ],
)
def test_dns_server_is_not_reported_without_lasting_silence(messages, omitted):
    lookups = UnansweredLookups()
    lookups.add(messages, omitted)
    assert not lookups.warning(messages[-1].time_ns, lambda *_: 0)


def test_silent_dns_server_is_reported_while_events_are_rate_limited():
    lookups = UnansweredLookups()
    for second in range(20):
        lookups.add(queries([second]), 1000 * second)
    assert "10.0.0.53" in lookups.warning(20 * SECOND, lambda ifindex, _: {7: 19}[ifindex])
