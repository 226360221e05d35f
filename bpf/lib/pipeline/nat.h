/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* NAT stages at the uplinks: SNAT by an existing mapping, creation of a mapping, and reverse NAT.
 */
#pragma once

#include <linux/bpf.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/emit/rewrite.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/route.h"
#include "lib/nat/create.h"
#include "lib/nat/mapping.h"
#include "lib/nat/masquerade.h"
#include "lib/nodeport/frame.h"
#include "lib/parse/cursor.h"
#include "lib/parse/fragment.h"
#include "lib/parse/l4.h"
#include "lib/pipeline/stage.h"
#include "lib/trace/drop.h"
#include "lib/trace/event.h"
#include "maps/address.h"
#include "maps/nat.h"

/* Translate a reply to a masqueraded flow back to its pod. Other packets go on to the origin stage.
 */
__noinline enum stage stage_reverse_nat(struct __sk_buff *ctx, struct pipeline *state)
{
	struct nat_target *target;
	struct packet *packet;
	int verdict;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	target = &state->nat_target;
	if ((!is_node_address(&packet->destination) && !is_nat_port(packet->destination_port)) ||
	    is_for_vlan(ctx) || has_lb_option(ctx, packet) ||
	    !find_reverse_mapping(ctx, packet, target))
		return STAGE_ORIGIN;
	verdict = rewrite_end(ctx, packet, false, &target->address, target->port);
	state->nat_port = packet->destination_port;
	state->nat_address = packet->destination;
	packet->destination = target->address;
	packet->destination_port = target->port;
	if (packet->fragment == FRAGMENT_FIRST) {
		state->is_reply_fragment = true;
		packet->fragment = FRAGMENT_NONE; /* the forward stage records it, if it passes */
	}
	return verdict ? conclude(ctx, state, verdict) : STAGE_CONNTRACK;
}

/* Count a pod's packet as forwarded, and pass it on to any third-party programs on the uplink. */
static __always_inline enum stage leave_node(struct __sk_buff *ctx, struct pipeline *state)
{
	if (!state->parse_verdict)
		track_fragment(ctx, &state->packet);
	return done(state, forwarded(ctx, &state->packet, TC_ACT_UNSPEC));
}

/* Masquerade a packet of an established flow, with one lookup. All other packets go on to the
 * NodePort reply stage. A NodePort flow with the same tuple takes priority through
 * suspend_mapping(). */
__noinline enum stage stage_snat(struct __sk_buff *ctx, struct pipeline *state)
{
	struct nat_target *target;
	const struct packet *packet;
	enum nat_lookup found;
	int verdict;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	target = &state->nat_target;
	if (is_node_address(&packet->source))
		return STAGE_NODEPORT_REPLY;
	found = find_mapping(packet, target);
	if (found != NAT_FOUND || has_lb_option(ctx, packet)) {
		state->has_mapping = found != NAT_NONE;
		return STAGE_NODEPORT_REPLY;
	}
	verdict = rewrite_end(ctx, packet, true, &target->address, target->port);
	return verdict ? conclude(ctx, state, verdict) : leave_node(ctx, state);
}

/* Locate the local pod that sent a packet and describe it in `info`; returns false if there is
 * none. */
__noinline bool describe_local_source(const struct packet *packet, struct event_info *info)
{
	struct location pod = {};

	if (!packet || !info || !locate_local(&packet->source, &pod))
		return false;
	*info = (struct event_info){
	    .identity = {pod.identity}, .endpoint = {pod.endpoint}, .ifindex = pod.ifindex};
	return true;
}

/* Find the address that the packet of the pod in `state->info` should leave with. */
static __always_inline void find_pod_source(struct __sk_buff *ctx, struct pipeline *state)
{
	begin_route(&state->route, &state->packet, state->info.ifindex);
	find_source(ctx, &state->route, state->packet.protocol);
}

/* Remove the mapping in `state->nat_target` if the route now has another source address, or if the
 * destination can now route to pods; returns true if it did. A TCP connection would not survive
 * that, so it keeps any address that the node still has. */
__noinline bool remove_rerouted(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct nat_target *target;
	const struct packet *packet;
	struct nat_key *reply;

	if (!state)
		return false;
	packet = &state->packet;
	target = &state->nat_target;
	if (packet->is_error || packet->fragment == FRAGMENT_LATER ||
	    (packet->protocol == IPPROTO_TCP && !is_syn(packet) &&
	     is_own_address(&target->address)) ||
	    !describe_local_source(packet, &state->info))
		return false;
	find_pod_source(ctx, state);
	if (is_same_address(&state->route.source, &target->address) && !is_non_masquerade(packet))
		return false;
	reply = &state->nat_request.reply;
	nat_key_of(packet, reply);
	reply->local = target->address;
	reply->local_port = target->port;
	reply->is_reply = 1;
	remove_mapping(reply);
	return true;
}

/* Handle a packet that no local pod sent, without translating it. If the node sent it, any NAT
 * mapping with the same tuple is removed. A packet that is still addressed to a ClusterIP matched
 * no frontend, and is dropped so that it does not leave the cluster. */
static __always_inline enum stage leave_alone(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct address *source = &state->packet.source;

	if (is_cluster_ip(&state->packet.destination))
		return conclude(ctx, state, -DROP_NO_FRONTEND);
	if (!state->parse_verdict && (is_node_address(source) || is_own_address(source)))
		yield_to_node(&state->packet, ctx->ingress_ifindex);
	return done(state, TC_ACT_UNSPEC);
}

/* Masquerade a local pod's packet that has no mapping, unless its destination can route to pods.
 * Returns 0 or a verdict. */
static __always_inline int masquerade_new(struct __sk_buff *ctx, struct pipeline *state)
{
	struct nat_target *target = &state->nat_target;
	const struct packet *packet = &state->packet;
	int verdict;

	if (is_non_masquerade(packet) || (!state->parse_verdict && is_reply(packet)))
		return 0;
	find_pod_source(ctx, state);
	if (is_left_to_host(&state->route))
		return 0;
	if (state->parse_verdict)
		return state->parse_verdict;
	if (packet->is_error)
		return -DROP_CT_INVALID;
	if (!can_masquerade(packet))
		return -DROP_NAT_PROTOCOL;
	verdict = create_mapping(ctx, packet, &state->route.source, state->info.endpoint[0],
				 &state->nat_request);
	if (verdict)
		return verdict;
	if (!check_mapping(ctx, packet, target))
		return -DROP_NAT_NO_PORT;
	return rewrite_end(ctx, packet, true, &target->address, target->port);
}

/* Create or check the mapping of a local pod's packet. A packet that needs the node's address and
 * cannot get it is dropped. */
__noinline enum stage stage_masquerade(struct __sk_buff *ctx, struct pipeline *state)
{
	struct nat_target *target;
	const struct packet *packet;
	bool is_mapped;
	int verdict;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	target = &state->nat_target;
	if (!masquerades || !packet->family)
		return done(state, TC_ACT_UNSPEC);
	if (is_node_address(&packet->source))
		return leave_alone(ctx, state);
	state->info = (struct event_info){};
	is_mapped = state->has_mapping && check_mapping(ctx, packet, target) &&
		    !remove_rerouted(ctx, state);
	if (!is_mapped && !describe_local_source(packet, &state->info))
		return leave_alone(ctx, state);
	if (has_lb_option(ctx, packet)) /* other nodes would trust it, from this node's address */
		verdict = -DROP_ENCAP_PROHIBITED;
	else if (is_mapped)
		verdict = rewrite_end(ctx, packet, true, &target->address, target->port);
	else
		verdict = masquerade_new(ctx, state);
	return verdict ? done(state, drop(ctx, packet, &state->info, verdict))
		       : leave_node(ctx, state);
}
