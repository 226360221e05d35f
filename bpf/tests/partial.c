// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* The data plane with two incomplete programs, for tests. It includes the simulated race, so that
 * the tests compile the data plane only once. */
#include "tests/reused.c"

/* Only the fast path. It shows which packets take that path, because the general path would give
 * the same verdicts. */
SEC("tc")
int fast_only(struct __sk_buff *ctx)
{
	return fast_from_pod(ctx);
}

/* A program that lacks the policy stage. */
SEC("tc")
int without_policy(struct __sk_buff *ctx)
{
	struct pipeline *state = begin_pipeline(HOOK_FROM_POD);
	enum stage next = STAGE_CONNTRACK;

	if (!state || parse(ctx, &state->packet))
		return TC_ACT_SHOT;
	run_stage(ctx, state, &next, STAGE_CONNTRACK, stage_conntrack);
	run_stage(ctx, state, &next, STAGE_SERVICE, stage_service);
	run_stage(ctx, state, &next, STAGE_FORWARD, stage_forward);
	return end_pipeline(ctx, state, next);
}
