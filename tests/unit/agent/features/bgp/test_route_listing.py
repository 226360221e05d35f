"""Tests the parser of BIRD's route listing, with output of BIRD 2.0.12 and 3.1.8."""

import pytest

from cilia.kernel.bird.control import ExportedRoute, parse_routes

BIRD_2 = """\
Table master4:
203.0.113.1/32       blackhole [routes4 01:09:26.616] * (10)
\tType: inherit univ
\tBGP.origin: IGP
\tBGP.local_pref: 250
\tBGP.community: (64512,7)
\tBGP.large_community: (1, 2, 3)
\tKernel.source: 99
\tKernel.metric: 1
203.0.113.2/32       blackhole [routes4 01:09:26.616] * (10)
\tType: inherit univ
\tBGP.origin: IGP
\tKernel.source: 99
\tKernel.metric: 2
"""
BIRD_3 = """\
Table master4:
203.0.113.1/32       blackhole [routes4 01:09:20.337] * (10)
\tpreference: 10
\tsource: inherit
\tbgp_origin: IGP
\tbgp_local_pref: 250
\tbgp_community: (64512,7)
\tbgp_large_community: (1, 2, 3)
\tkrt_source: 99
\tkrt_metric: 1
\tInternal route handling values: 1L 4G 2S id 1
203.0.113.2/32       blackhole [routes4 01:09:20.337] * (10)
\tpreference: 10
\tsource: inherit
\tbgp_origin: IGP
\tkrt_source: 99
\tkrt_metric: 2
\tInternal route handling values: 2L 5G 2S id 2
"""


@pytest.mark.parametrize("output", [BIRD_2, BIRD_3], ids=["bird2", "bird3"])
def test_route_listing_has_communities_and_local_preference(output):
    assert list(parse_routes(output)) == [
        ExportedRoute("203.0.113.1/32", ("64512:7", "1:2:3"), 250),
        ExportedRoute("203.0.113.2/32", (), None),
    ]
