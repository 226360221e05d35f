"""One short run of each random campaign. The suites fuzz, agreement and swaps run longer ones."""

from cilia.abi.enums import DropReason
from tests.bpf.agreement import campaign as agreement
from tests.bpf.fuzz import campaign as fuzz
from tests.bpf.fuzz.service_campaign import TRANSLATED, run_with_services
from tests.bpf.swaps import campaign as swaps
from tests.bpf.swaps.arena import arena
from tests.bpf.swaps.writers import write_as_the_agent


def test_datapath_matches_reference_model_for_a_few_random_packets() -> None:
    with fuzz.laboratory() as node:
        outcomes = run_with_services(node, seed=4, packets=1_500, shares=fuzz.Shares(nearly=0.2, broken=0.2))
    assert all(outcomes[each] for each in (TRANSLATED, DropReason.POLICY_DENIED, DropReason.INVALID_PACKET)), outcomes


def test_policy_explanations_match_datapath_for_a_few_random_flows() -> None:
    with agreement.laboratory() as kernel:
        outcomes = agreement.run(kernel, seed=7, flows=400)
    assert {outcome.split()[0] for outcome in outcomes} >= {"forwarded", "dropped"}


def test_a_few_policy_replacements_are_atomic_for_every_packet() -> None:
    with arena() as here:
        result = swaps.run(here, write_as_the_agent, 50)
    assert result.wrong == {}
    assert result.verdicts > 0, "too little traffic to tell"
