import pytest

from tests.bpf.agreement.mixtures import run_mixtures


@pytest.mark.timeout(300)
def test_explanations_and_diffs_match_datapath_for_mixtures_with_tiers():
    assert set(run_mixtures(range(10), encrypts=False, has_tiers=True)) >= {
        "query dropped",
        "dropped, with a name",
        "forwarded, with a name",
        "forwarded, audited",
        "proxied",
        "open connection dropped",
    }
