/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Evaluation of the host's policy, without its rules about names. host.c uses it for the host's own
 * flows. from_uplink uses it for frontends, whose packets never reach host.c. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/barrier.h"
#include "lib/base/packet.h"
#include "lib/lookup/host.h"
#include "lib/lookup/policy.h"
#include "lib/policy/authentication.h"
#include "lib/trace/event.h"
#include "maps/nat.h"

struct host_decision {
	struct policy_query query __attribute__((aligned(8)));
	struct policy_result result;
	struct location peer;
	struct host_slots slots;
	__u32 is_exempt; /* there is no policy, or a guard has overruled it */
};

/* Return true if a guard covers a flow. After a boot, only the snapshot knows the other nodes. */
static __always_inline bool is_decision_guarded(const struct host_decision *decision,
						const struct nat_key *flow)
{
	return is_guarded(flow, decision->query.direction, &decision->peer) ||
	       (is_remote_node(decision->query.identity) &&
		is_guarded_for(flow, decision->query.direction, GUARD_PEER_NODES));
}

/* Look up a flow with `decision->peer` in one slot; returns 0 or a verdict. */
__noinline int lookup_host_flow(struct host_decision *decision, const struct nat_key *flow,
				__u32 slot, __u32 direction)
{
	struct policy_result *result;
	struct policy_auth auth = {};

	if (!decision || !flow)
		return -DROP_POLICY_NOT_READY;
	result = &decision->result;
	*result = (struct policy_result){};
	decision->query = (struct policy_query){
	    .identity = decision->peer.identity,
	    .slot = slot,
	    .port = direction == POLICY_EGRESS ? flow->remote_port : flow->local_port,
	    .protocol = flow->protocol,
	    .direction = direction,
	};
	decision->is_exempt = !version_at(slot, policy_epoch(), &decision->query.version);
	if (decision->is_exempt)
		return 0;
	cpu_barrier();
	renumber_for_snapshot(&decision->query, &flow->remote);
	lookup_policy(&decision->query, result, &auth);
	if (auth.is_required)
		authenticate(&decision->peer, &flow->remote, result, auth.is_audited);
	if ((result->verdict || result->audited) && is_decision_guarded(decision, flow)) {
		*result = (struct policy_result){};
		decision->is_exempt = true;
	}
	return result->verdict;
}

/* Describe a decision for the event of a packet. `is_leaving`: the host is the packet's source. */
__noinline int describe_host_decision(const struct host_decision *decision, struct event_info *info,
				      __u32 is_leaving)
{
	const struct policy_result *result;
	__u32 cookie, match;

	if (!decision || !info)
		return 0;
	result = &decision->result;
	cookie = result->verdict == -DROP_POLICY_DENIED ? 0 : result->cookie;
	match = result->match | result->audited * MATCH_AUDITED | MATCH_EVALUATED;
	*info = (struct event_info){
	    .identity = {IDENTITY_HOST, IDENTITY_HOST},
	    .ifindex = HOST_DNS_IFINDEX,
	    .cookie = cookie,
	    .direction = decision->query.direction,
	    .audited = result->audited,
	    .is_reply = decision->query.direction != is_leaving,
	};
	info->identity[is_leaving & 1] = decision->peer.identity;
	info->endpoint[is_leaving & 1] = decision->peer.endpoint;
	info->match[decision->query.direction & 1] = match;
	if (decision->query.direction == POLICY_EGRESS)
		info->egress_cookie = cookie;
	return 0;
}
