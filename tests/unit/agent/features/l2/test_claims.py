"""Tests when a standby asks the kernel of a holder whose agent is silent."""

from services.agent.features.l2.adverts import Advert
from services.agent.features.l2.claims import ClaimQueries
from services.agent.features.l2.rank import Candidate

MAC = bytes.fromhex("020000000009")
PAGES = [Advert(Candidate(bytes(8)), page, 1.2, bytes([page]) * 16) for page in range(2)]


def ask(queries, seconds, *, responds, sent=()):
    """Return the times of the queries, while the holder's agent keeps sending some pages."""
    times = []
    for now in (step / 10 for step in range(1, round(seconds * 10))):
        for advert in sent:
            queries.record(advert, MAC, now, is_response=False)
        for _, query in queries.take_due(now):
            times.append(now)
            if responds:
                queries.record(Advert.parse(b"CIL1" + query[4:]), MAC, now, is_response=True)
    return times


def heard(absence_seconds=60):
    queries = ClaimQueries(absence_seconds)
    queries.record(PAGES[1], MAC, 0, is_response=False)
    return queries


def test_queries_end_when_the_agent_has_been_away_too_long():
    assert 59 < max(ask(heard(), 100, responds=True)) < 60


def test_queries_end_when_the_kernel_does_not_respond():
    assert len(ask(heard(), 10, responds=False)) == 4


def test_page_that_a_running_agent_no_longer_sends_is_not_renewed():
    assert ask(heard(), 10, responds=True, sent=PAGES[:1]) == []
