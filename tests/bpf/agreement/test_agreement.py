from collections import Counter

import pytest

from cilia.model.policy.explain import evaluation
from tests.bpf.agreement.campaign import Difference, laboratory, run


@pytest.mark.timeout(300)
def test_policy_explain_and_dry_run_predictions_match_datapath_verdicts() -> None:
    with laboratory() as kernel:
        outcomes: Counter[str] = run(kernel, seed=7, flows=4000)
    assert sum(outcomes.values()) == 4000
    kinds = {outcome.split()[0] for outcome in outcomes if outcomes[outcome] > 20}
    assert kinds == {"forwarded", "dropped", "audited"}
    assert min(outcomes[f"{verdict} by a policy across clusters"] for verdict in ("forwarded", "dropped")) > 0


def test_datapath_comparison_detects_policy_explanation_that_ignores_deny_rules(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    honest = evaluation.Evaluator._evaluate_rules

    def forgetful(self, applying, *arguments, **options):  # type: ignore[no-untyped-def]
        allows = tuple((place, rule) for place, rule in applying.rules if not rule.deny)
        return honest(self, applying._replace(rules=allows), *arguments, **options)

    monkeypatch.setattr(evaluation.Evaluator, "_evaluate_rules", forgetful)
    with laboratory() as kernel, pytest.raises(Difference):
        run(kernel, seed=7, flows=4000)
