/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The part of the host firewall that runs in cilia.c: it passes packets on to host_ingress, and
 * applies the host's policy to frontends. */
#pragma once

#include <linux/bpf.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/mark.h"
#include "lib/lookup/misplaced.h"
#include "lib/pipeline/stage.h"
#include "lib/policy/forwarded.h"
#include "lib/policy/host.h"
#include "lib/trace/drop.h"

/* Return the final TC action of an ingress program. TC_ACT_OK would skip host_ingress. */
static __always_inline int end_ingress(struct __sk_buff *ctx, int action)
{
	if (!has_host_firewall || action != TC_ACT_OK)
		return action;
	ctx->tc_index = ctx->tc_classid; /* as the kernel does for TC_ACT_OK */
	return TC_ACT_UNSPEC;
}

/* Return true if the host firewall has injected a packet, which only host_ingress must handle. */
static __always_inline bool is_injected_for_host(const struct __sk_buff *ctx)
{
	return has_host_firewall && ctx->mark == MARK_FOR_HOST;
}

enum frontend_access {
	FRONTEND_ACCESS_DENIED, /* the packet is counted as dropped */
	FRONTEND_ACCESS_ALLOWED,
	FRONTEND_ACCESS_ON_TRIAL, /* the confirmed version denies it */
};

/* Evaluate the host's ingress policy for the client and frontend in `state->nodeport.key`. */
__noinline enum frontend_access check_frontend(struct __sk_buff *ctx, struct pipeline *state,
					       __u32 is_new)
{
	struct host_decision *decision;
	const struct nat_key *flow;
	int verdict;

	if (!state)
		return FRONTEND_ACCESS_DENIED;
	decision = &state->host;
	flow = &state->nodeport.key;
	cpu_barrier(); /* the caller has read the change counter */
	read_host_slots(&decision->slots);
	if (!decision->slots.enforced && !decision->slots.confirmed)
		return FRONTEND_ACCESS_ALLOWED;
	locate_host_peer(&flow->remote, &decision->peer);
	if (state->packet.hook == HOOK_FROM_OVERLAY && is_allocated(state->packet.identity))
		decision->peer.identity = state->packet.identity;
	if (state->packet.hook == HOOK_FROM_UPLINK && is_pod(decision->peer.identity) &&
	    is_misplaced(ctx->ifindex, &decision->peer))
		decision->peer = (struct location){.identity = world_identity(&flow->remote)};
	verdict = lookup_host_flow(decision, flow, decision->slots.enforced, POLICY_INGRESS);
	describe_host_decision(decision, &state->saved_info, false);
	if (verdict) {
		drop(ctx, &state->packet, &state->saved_info, verdict);
		return FRONTEND_ACCESS_DENIED;
	}
	if (is_new && !decision->is_exempt)
		emit_event(ctx, &state->packet, &state->saved_info, EVENT_VERDICT, 0);
	if (decision->slots.trial_ns &&
	    lookup_host_flow(decision, flow, decision->slots.confirmed, POLICY_INGRESS))
		return FRONTEND_ACCESS_ON_TRIAL;
	return FRONTEND_ACCESS_ALLOWED;
}

/* Return true if a client may use a frontend. `counter` is the change counter for the flow's stamp.
 * The end of a trial is no change, so a flow that depends on the trial gets an outdated stamp. */
static __always_inline bool admits_client(struct __sk_buff *ctx, struct pipeline *state,
					  bool is_new, __u32 *counter)
{
	enum frontend_access access;

	if (!filters_frontends)
		return true;
	access = check_frontend(ctx, state, is_new);
	if (access == FRONTEND_ACCESS_ON_TRIAL)
		*counter -= CHANGE_DONE;
	return access != FRONTEND_ACCESS_DENIED;
}
