/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Fast path for packets that pods send, here or through the tunnel: one conntrack lookup, no stage.
 *
 * The result is the same as on the general path. Everything else is left to the general path with
 * the packet unchanged: a SYN, a RST, a denied or reset flow, DNS, and a flow that has not been
 * validated since the last change. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/barrier.h"
#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/count.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/likely.h"
#include "lib/ct/egress.h"
#include "lib/ct/entry.h"
#include "lib/ct/key.h"
#include "lib/ct/next_hop.h"
#include "lib/emit/next_hop.h"
#include "lib/emit/rewrite_in_place.h"
#include "lib/fast/denials.h"
#include "lib/fast/parse.h"
#include "lib/fast/route.h"
#include "lib/fast/segments.h"
#include "lib/fast/track.h"
#include "lib/lb/pair.h"
#include "lib/parse/cursor.h"
#include "lib/parse/l4.h"
#include "lib/parse/tunnel.h"
#include "lib/table/search.h"
#include "lib/trace/direct.h"
#include "maps/conntrack.h"
#include "maps/event.h"
#include "maps/identity.h"
#include "maps/metrics.h"
#include "maps/next_hop.h"

/* Return true if the fast path may use a next hop. A kind that is not listed here takes the general
 * path. So does a packet that exceeds the tunnel's MTU. */
static __always_inline bool is_fast_next_hop(struct __sk_buff *ctx, const struct next_hop *hop)
{
	if (likely(hop->kind == NEXT_HOP_POD))
		return true;
	if (hop->kind == NEXT_HOP_TUNNEL || is_egress_hop(hop))
		return !overlay_mtu || ctx->len <= overlay_mtu + ETH_HLEN ||
		       segments_fit_tunnel(ctx);
	return hop->kind == NEXT_HOP_HOST;
}

/* Return true if route_fast() may send a packet. The route of a service flow depends on addresses
 * that the packet does not have yet, and so may that of a reply; see route_packet(). */
static __always_inline bool is_fast_route(const struct fast_packet *fast,
					  const struct ct_entry *entry, const struct next_hop *hop,
					  __u32 hook)
{
	return hook == HOOK_FROM_POD && routes_in_bpf && hop->kind == NEXT_HOP_ROUTE &&
	       !entry->role && entry->initiator == fast->from;
}

/* Forward a packet to the next hop in `side`, and count it; returns a TC action or FAST_MISS. The
 * stamp is compared after the next hop is copied: if the slot was reused meanwhile, the stamp
 * differs. */
static __always_inline int forward_fast(struct __sk_buff *ctx, const struct fast_packet *fast,
					struct ct_entry *entry, struct ct_side *side, __u32 stamp,
					__u32 now, __u32 hook)
{
	struct next_hop hop = next_hop_of(side);
	__u32 identity = hop.kind == NEXT_HOP_TUNNEL ? identity_of(entry, fast->from) : 0;
	int verdict;

	memory_barrier();
	if (entry->stamp != stamp)
		return FAST_MISS;
	if (likely(is_fast_next_hop(ctx, &hop)))
		verdict = send_to_next_hop(ctx, &hop, NULL, identity, hook);
	else if (is_fast_route(fast, entry, &hop, hook))
		verdict = route_fast(ctx);
	else
		return FAST_MISS;
	if (verdict < 0)
		return FAST_MISS;
	if (hook == HOOK_FROM_POD && hop.kind == NEXT_HOP_TUNNEL && !entry->role &&
	    entry->initiator == fast->from)
		mark_direct(ctx);
	ct_add(entry, side, fast->tcp_flags, fast->acknowledged, ctx->len, now);
	count(FORWARDED, hook, ctx->len);
	return verdict;
}

/* Return true if a packet arrived on the device that its conntrack entry expects and, if it was
 * tunnelled, from the expected node and identity; see is_expected_source(). */
static __always_inline bool is_fast_source(struct __sk_buff *ctx, const struct fast_packet *fast,
					   struct ct_entry *entry, const struct ct_side *side,
					   __u32 family, __u32 hook)
{
	if (hook == HOOK_FROM_OVERLAY && has_egress_gateway &&
	    fast->source.identity == EGRESS_WIRE_VNI)
		return side->source_ifindex == SOURCE_EGRESS &&
		       is_from_egress_gateway(entry, fast->from, fast->source.node, family);
	if (side->source_ifindex != ctx->ifindex)
		return false;
	return hook == HOOK_FROM_POD ||
	       (fast->source.node &&
		next_hop_of(side_of(entry, !fast->from)).tunnel == fast->source.node &&
		identity_of(entry, fast->from) == fast->source.identity);
}

/* Track a packet that opens or closes a connection, is due for a trace, or has a service entry that
 * is not fresh. Returns false if the general path must handle it. */
__noinline bool track_fast(struct __sk_buff *ctx, const struct fast_packet *fast,
			   struct ct_entry *entry)
{
	struct next_hop hop;

	if (!fast || !entry)
		return false;
	if (!(entry->role & CT_SERVICE) && !(entry->role && fast->tcp_flags & TCP_FIN))
		return track_flow(ctx, fast, entry);
	hop = next_hop_of(side_of(entry, fast->from));
	return is_fast_next_hop(ctx, &hop) && track_service_flow(ctx, fast, entry);
}

/* Forward a packet of an established flow, with DNAT or reverse NAT if the flow is to a service;
 * returns a TC action or an enum fast_outcome. */
static __always_inline int pass_established(struct __sk_buff *ctx, struct fast_packet *fast,
					    __u32 family, __u32 hook)
{
	__u32 stamp, now, role, needs_tracking;
	struct ct_entry *entry;
	struct ct_side *side;
	struct ct_twin tuple;
	int verdict;

	if (unlikely(is_syn_only(fast->tcp_flags)))
		return FAST_NEW_FLOW;
	stamp = read_change_counter() ^ tag_of(family, &fast->key);
	barrier_var(stamp); /* or the compiler delays the XOR and spills its operands */
	entry = lookup_in(family, &fast->key);
	if (unlikely(!entry))
		return protocol_of(family, &fast->key) == IPPROTO_UDP ? FAST_NEW_FLOW : FAST_MISS;
	now = coarse_now();
	side = side_of(entry, fast->from);
	barrier_var(side);
	if (!is_fast_source(ctx, fast, entry, side, family, hook))
		return FAST_MISS;
	needs_tracking = entry->state | (fast->tcp_flags & TCP_CONTROL_FLAGS);
	role = entry->role;
	if (role) {
		if (role & CT_MOVED || (role & CT_BACKEND && entry->initiator == fast->from))
			return FAST_MISS;
		if (role & CT_SERVICE && !is_service_entry_fresh(entry, now))
			needs_tracking = true;
	}
	if (unlikely(needs_tracking || is_trace_due(side, now))) {
		complete_fast_packet(fast, family, hook);
		if (entry->stamp != stamp || !track_fast(ctx, fast, entry))
			return FAST_MISS;
	}
	if (likely(!role))
		return forward_fast(ctx, fast, entry, side, stamp, now, hook);
	tuple = entry->twin;
	verdict = forward_fast(ctx, fast, entry, side, stamp, now, hook);
	if (verdict == FAST_MISS ||
	    !rewrite_in_place(ctx, family, role & CT_BACKEND, &tuple.address, tuple.port))
		return verdict;
	count(DROP_INVALID_PACKET, hook, ctx->len);
	return TC_ACT_SHOT;
}

/* Handle a parsed packet; returns a TC action or FAST_MISS. `family` and `hook` must be constants.
 */
static __always_inline int pass_fast_in(struct __sk_buff *ctx, struct fast_packet *fast,
					__u32 family, __u32 hook)
{
	int action = pass_established(ctx, fast, family, hook);

	return likely(action != FAST_NEW_FLOW) ? action : drop_cached(ctx, fast, family, hook);
}

static __always_inline int pass_fast(struct __sk_buff *ctx, struct fast_packet *fast, __u32 hook)
{
	const void *ip = (void *)(long)ctx->data + ETH_HLEN;
	const __be16 *protocol = ip - sizeof(*protocol);

	if (!has_fast_path || !is_in_frame(ctx, ip))
		return FAST_MISS;
	if (likely(*protocol == bpf_htons(ETH_P_IP)))
		return likely(parse_fast_ipv4(ctx, ip, fast)) ? pass_fast_in(ctx, fast, 4, hook)
							      : FAST_MISS;
	if (*protocol == bpf_htons(ETH_P_IPV6) && parse_fast_ipv6(ctx, ip, fast))
		return pass_fast_in(ctx, fast, 6, hook);
	return FAST_MISS;
}

/* Handle a packet of a local pod; returns a TC action or FAST_MISS. This function and the next are
 * not inlined, so that their stack is free for the stages. */
static __noinline int fast_from_pod(struct __sk_buff *ctx)
{
	struct fast_packet fast;

	return pass_fast(ctx, &fast, HOOK_FROM_POD);
}

/* Return the sender of an egress gateway's reply, or 0 for any other frame. */
__noinline __be32 begin_egress_reply(struct __sk_buff *ctx)
{
	const struct egress_header *header = egress_header_of(ctx);

	if (!header || header->kind != EGRESS_FRAME_REPLY)
		return 0;
	bpf_skb_change_type(ctx, PACKET_HOST);
	return egress_sender(ctx);
}

/* Handle a packet that arrived through the tunnel; returns a TC action or FAST_MISS. */
static __noinline int fast_from_overlay(struct __sk_buff *ctx)
{
	struct fast_packet fast;

	fast.source = read_tunnel(ctx);
	if (unlikely(!is_allocated(fast.source.identity))) {
		if (!has_egress_gateway)
			return FAST_MISS;
		fast.source = (struct tunnel_source){EGRESS_WIRE_VNI, begin_egress_reply(ctx)};
		if (!fast.source.node)
			return FAST_MISS;
	}
	return pass_fast(ctx, &fast, HOOK_FROM_OVERLAY);
}
