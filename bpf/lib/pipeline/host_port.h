/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* HostPorts for remote pods that reach this node through the tunnel (lib/policy/pod_to_node.h).
 * They are external flows with a local backend, for which the VXLAN device acts as the uplink. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_packet.h>
#include <bpf/bpf_helpers.h>

#include "lib/lookup/locate.h"
#include "lib/pipeline/nodeport.h"
#include "lib/pipeline/stage.h"

/* Run the NodePort stages on a tunnelled packet for the host, whose source the policy stage has
 * checked; returns the next stage. Only an entry point may call this. */
static __always_inline enum stage serve_host_port(struct __sk_buff *ctx, struct pipeline *state)
{
	enum stage next = STAGE_NODEPORT;

	if (!is_allocated(state->packet.identity))
		return STAGE_FORWARD;
	bpf_skb_change_type(ctx, PACKET_HOST);
	run_stage(ctx, state, &next, STAGE_NODEPORT, stage_nodeport);
	run_stage(ctx, state, &next, STAGE_NODEPORT_NEW, stage_nodeport_new);
	state->packet.identity = state->info.identity[0];
	if (next == STAGE_CONNTRACK)
		state->packet.hook = HOOK_FROM_UPLINK;
	return next == STAGE_HOST ? STAGE_FORWARD : next;
}

/* Do for a packet from the stack into the tunnel what stage_nodeport_reply() does at an uplink;
 * returns 0 or a verdict. A backend's reply gets the address of its HostPort, and thus enters the
 * tunnel as a packet of the host. The node's own packet ends a relayed flow with its tuple. */
__noinline int match_external_flow(struct __sk_buff *ctx, struct pipeline *state)
{
	struct nodeport_context *np;
	struct external_flow *flow;

	if (!state || state->parse_verdict || !has_ports(state->packet.protocol) ||
	    !has_external_flows())
		return 0;
	np = &state->nodeport;
	nat_key_of(&state->packet, &np->key);
	flow = lookup_external(&np->key);
	if (!flow)
		return 0;
	np->ends = flow->outer;
	if (!is_same_key(&flow->inner, &np->key))
		return 0;
	if (flow->way != WAY_LOCAL) {
		if (flow->way == WAY_SNAT && flow->tunnel && claims_tuple(&state->packet))
			remove_external(flow->number);
		return 0;
	}
	track_external(&state->packet, flow, false);
	track_fragment(ctx, &state->packet);
	return set_ends(ctx, &state->packet, &np->ends, false);
}
