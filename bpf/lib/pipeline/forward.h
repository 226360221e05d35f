/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Forward stage: send an allowed packet to its next hop, rewrite it if it belongs to a service, and
 * emit its event. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_packet.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/count.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/likely.h"
#include "lib/base/packet.h"
#include "lib/ct/egress.h"
#include "lib/ct/proxied.h"
#include "lib/dns/proxy.h"
#include "lib/emit/envoy.h"
#include "lib/emit/next_hop.h"
#include "lib/emit/pmtu.h"
#include "lib/emit/reject.h"
#include "lib/lb/translate.h"
#include "lib/lookup/route.h"
#include "lib/lookup/router.h"
#include "lib/parse/fragment.h"
#include "lib/pipeline/route.h"
#include "lib/pipeline/stage.h"
#include "lib/trace/direct.h"
#include "lib/trace/drop.h"
#include "lib/trace/event.h"
#include "maps/metrics.h"
#include "maps/next_hop.h"
#include "maps/proxy_limits.h"

/* Drop a packet that exceeds `mtu`, and send a local sender the ICMP error; returns a TC action. */
__noinline int drop_too_big(struct __sk_buff *ctx, const struct packet *packet,
			    const struct event_info *info, __u32 mtu)
{
	int action = drop(ctx, packet, info, -DROP_TOO_BIG);

	if (!packet || packet->hook != HOOK_FROM_POD)
		return action;
	action = send_too_big(ctx, packet, mtu);
	if (action != TC_ACT_SHOT && packet->is_from_envoy && send_to_envoy(ctx, packet, 0) < 0)
		return TC_ACT_SHOT;
	return action;
}

/* Return true if a veth device would silently drop a frame for its size. Only a pod with a rate
 * limit gets its packets through that device. The kernel allows 4 more bytes, for a VLAN tag. */
__noinline bool exceeds_veth_mtu(struct __sk_buff *ctx, __u32 ifindex)
{
	__u32 mtu = 0;

	return bpf_check_mtu(ctx, ifindex, &mtu, -4, 0) == BPF_MTU_CHK_RET_FRAG_NEEDED;
}

/* Mark a packet for the tunnel if its source is behind a router, or if its pod called the
 * destination itself. A proxy may have got the destination from a Service. */
__noinline int mark_for_tunnel(struct __sk_buff *ctx, const struct pipeline *state)
{
	struct ethhdr *ethernet = (void *)(long)ctx->data;

	if (!state || !is_in_frame(ctx, ethernet + 1))
		return 0;
	if (state->is_from_router)
		write_router_mac(ethernet->h_source);
	else if (state->packet.hook == HOOK_FROM_POD && !state->info.is_reply &&
		 !state->packet.translation && !state->packet.is_from_envoy && !state->is_upstream)
		mark_direct(ctx);
	return 0;
}

/* Send a packet to its next hop, if it fits; returns a verdict. */
static __always_inline int send_packet(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct packet *packet = &state->packet;
	const struct next_hop *hop = &state->next_hop;

	/* A frame for a macvlan device arrives at its parent first, and a pod would ignore it. */
	if (packet->hook == HOOK_FROM_UPLINK && ctx->pkt_type == PACKET_OTHERHOST)
		bpf_skb_change_type(ctx, PACKET_HOST);
	if (unlikely(state->is_for_proxy))
		return send_to_proxy(ctx);
	if (hop->kind == NEXT_HOP_PROXY)
		return send_to_envoy(ctx, packet, listener_of(hop));
	if (hop->kind == NEXT_HOP_TUNNEL) {
		if (is_too_big(ctx, packet))
			return -DROP_TOO_BIG;
		mark_for_tunnel(ctx, state);
	}
	if (is_egress_hop(hop) && is_too_big(ctx, packet))
		return -DROP_TOO_BIG;
	if (hop->kind == NEXT_HOP_POD && unlikely(hop->is_queued) &&
	    packet->hook == HOOK_FROM_UPLINK && exceeds_veth_mtu(ctx, hop->ifindex))
		return -DROP_TOO_BIG;
	if (hop->kind == NEXT_HOP_ROUTE && route_packet(ctx, state) == ROUTE_TOO_BIG &&
	    !may_fragment(ctx, packet))
		return -DROP_TOO_BIG;
	return send_to_next_hop(ctx, hop, &state->route, state->info.identity[0], packet->hook);
}

/* Record the first fragment of a masqueraded flow's reply under the tuple that it arrived with,
 * because the later fragments will have that tuple. */
static __always_inline void track_reply_fragment(struct __sk_buff *ctx, struct pipeline *state)
{
	state->packet.destination = state->nat_address;
	state->packet.destination_port = state->nat_port;
	record_fragment(ctx, &state->packet);
}

/* Return true if a segment must be answered with a RST. A RST of a broken connection gets its real
 * next hop back, so that the server closes too. */
static __always_inline bool must_reset(struct pipeline *state)
{
	struct next_hop *hop = &state->next_hop;

	if (hop->kind == NEXT_HOP_PROXY)
		return !find_envoy();
	if (!(state->packet.tcp_flags & TCP_RST))
		return true;
	hop->kind = hop->ifindex ? NEXT_HOP_POD : hop->tunnel ? NEXT_HOP_TUNNEL : NEXT_HOP_ROUTE;
	return false;
}

/* Return true if a client or a server may not have another connection in Envoy. */
__noinline bool is_over_share(const struct address *address, __u32 is_server)
{
	struct proxy_user user = {.is_server = is_server};
	const __u64 *until_ns;

	if (!address)
		return false;
	user.address = *address;
	until_ns = bpf_map_lookup_elem(&cilia_proxy_limits, &user);
	return until_ns && bpf_ktime_get_ns() < *until_ns;
}

__noinline enum stage stage_forward(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct packet *packet;
	int verdict;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	if (unlikely(is_diverted(state->next_hop.kind)) && must_reset(state))
		return drop_and_reset(ctx, state, -DROP_PROXY_RESET);
	if (unlikely(state->next_hop.kind == NEXT_HOP_PROXY) && is_syn(packet) &&
	    (is_over_share(&packet->source, false) || is_over_share(&packet->destination, true)))
		return done(state, drop(ctx, packet, &state->info, -DROP_PROXY_LIMIT));
	if (unlikely(state->is_withheld) && write_probe(ctx, &state->packet))
		return conclude(ctx, state, -DROP_PROXY_RESET);
	verdict = send_packet(ctx, state);
	if (packet->translation) {
		if (verdict >= 0)
			verdict = translate_frame(ctx, packet) ?: verdict;
	} else if (!state->is_reply_fragment) {
		track_fragment(ctx, packet);
	}
	if (verdict == -DROP_TOO_BIG) {
		state->action = drop_too_big(
		    ctx, packet, &state->info,
		    state->next_hop.kind == NEXT_HOP_ROUTE ? state->route.fib.bytes : overlay_mtu);
	} else if (verdict < 0) {
		state->action = drop(ctx, packet, &state->info, verdict);
	} else {
		if (state->event)
			emit_event(ctx, packet, &state->info, state->event, 0);
		if (state->info.audited)
			count(AUDITED, packet->hook, ctx->len);
		state->action = forwarded(ctx, packet, verdict);
		if (state->is_reply_fragment)
			track_reply_fragment(ctx, state);
	}
	return state->is_service_flow && state->action != TC_ACT_SHOT ? STAGE_SERVICE_ENTRY
								      : STAGE_DONE;
}
