"""Tests the wire format of L2 election advertisements, and how a node stores received ones."""

import pytest

from services.agent.features.l2 import adverts
from services.agent.features.l2.adverts import MAX_LIFE_SECONDS, PAGE_ADDRESSES, Advert, AnnouncedAddresses, PeerClaims
from services.agent.features.l2.rank import Candidate, ConnectionState
from tests.unit.agent.features.l2.link import addresses

ONE, TWO, THREE = addresses(3)
SENDER = Candidate(b"12345678", ConnectionState.CUT_OFF)
ADVERT = Advert(SENDER, 7, 1.2, ONE + TWO)
WIRE = b"CIL112345678\x02\x00\x07\x04\xb0\x02" + ONE + TWO


def test_l2_election_message_wire_format_is_stable() -> None:
    assert ADVERT.pack() == WIRE
    assert Advert.parse(WIRE + bytes(20)) == ADVERT


def test_corrupt_and_unrelated_frames_are_not_parsed_as_l2_election_messages() -> None:
    wrong = [b"CIL2" + WIRE[4:], WIRE[:12] + b"\x03" + WIRE[13:], *(WIRE[:length] for length in range(len(WIRE)))]
    assert not any(map(Advert.parse, wrong))


def test_lifetime_in_l2_election_message_is_capped() -> None:
    assert Advert.parse(ADVERT._replace(life_seconds=60).pack()) == ADVERT._replace(life_seconds=MAX_LIFE_SECONDS)


def test_l2_election_ip_claims_expire_unless_renewed() -> None:
    claims = PeerClaims()
    assert claims.store_advert(ADVERT, 0) == {ONE, TWO}
    assert not claims.store_advert(ADVERT, 1)
    assert not claims.expire(2)
    assert claims.store_advert(ADVERT._replace(packed=THREE + THREE), 2) == {ONE, TWO, THREE}
    assert ([*claims.rivals(ONE)], [*claims.rivals(THREE)]) == ([], [SENDER])
    assert claims.expire(claims.next_expiry()) == {THREE}
    assert not claims.rivals(THREE)


@pytest.mark.parametrize(("bound", "kept"), [("MAX_PAGES", 10), ("MAX_CLAIMS", 5)])
def test_l2_election_message_flood_evicts_no_existing_ip_claim(
    bound: str, kept: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(adverts, bound, 10)
    claims = PeerClaims()
    claims.store_advert(ADVERT, 0)
    for page in range(100):
        claims.store_advert(ADVERT._replace(sender=Candidate(bytes(8)), page=page), 0)
    assert len([*claims.rivals(ONE)]) == kept
    claims.store_advert(ADVERT, 1)
    claims.expire(2)
    assert [*claims.rivals(ONE)] == [SENDER]


def test_l2_election_ip_claims_are_split_into_frame_sized_messages() -> None:
    holdings = AnnouncedAddresses()
    *first, last = addresses(PAGE_ADDRESSES + 2)
    assert [*map(holdings.add, first)] == [0] * PAGE_ADDRESSES + [1]
    assert len(ADVERT._replace(packed=b"".join(holdings.pages[0])).pack()) <= 1280
    assert holdings.remove(ONE) == holdings.add(last) == 0
    assert holdings.remove(first[-1]) not in holdings.pages
