/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Sends a packet to its next hop. Packets of conntrack flows leave through send_to_next_hop(),
 * except that the fast path calls send_along_route() itself, and that the forward stage redirects
 * packets to Envoy and the DNS proxy. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/likely.h"
#include "lib/base/mark.h"
#include "lib/ct/egress.h"
#include "lib/emit/egress.h"
#include "lib/emit/encap.h"
#include "lib/emit/route.h"
#include "lib/lookup/route.h"
#include "lib/parse/cursor.h"
#include "maps/metrics.h"
#include "maps/next_hop.h"

/* Redirect a packet into a pod, with the gateway's MAC address as the source. The packet skips the
 * host end of the veth pair, unless that device has the queue of a rate limit.
 *
 * At HOOK_TO_POD the host's stack has already routed the packet to the pod's device, but its
 * neighbour entry has the MAC address that the pod was created with. */
static __always_inline int deliver_to_pod(struct __sk_buff *ctx, const struct next_hop *hop,
					  __u32 hook)
{
	struct ethhdr *ethernet = (void *)(long)ctx->data;

	if (!is_in_frame(ctx, ethernet + 1))
		return -DROP_INVALID_PACKET;
	copy_mac(ethernet->h_dest, hop->mac);
	if (hook == HOOK_TO_POD)
		return TC_ACT_OK;
	write_gateway_mac(ethernet->h_source);
	if (unlikely(hop->is_queued)) {
		ctx->mark = MARK_QUEUED;
		return bpf_redirect(hop->ifindex, 0);
	}
	return bpf_redirect_peer(hop->ifindex, 0);
}

/* This is not inlined, because a second tunnel key would enlarge the stack of the fast path. */
__noinline int send_to_egress_gateway(struct __sk_buff *ctx, __u32 group, __be32 node)
{
	return send_egress_frame(ctx, EGRESS_FRAME_DATA, group, node);
}

/* Send a packet to its next hop; returns a verdict. `identity` is the source's, for the tunnel key.
 * NEXT_HOP_ROUTE needs `route`. */
static __always_inline int send_to_next_hop(struct __sk_buff *ctx, const struct next_hop *hop,
					    const struct route *route, __u32 identity, __u32 hook)
{
	if (likely(hop->kind == NEXT_HOP_POD))
		return deliver_to_pod(ctx, hop, hook);
	if (hop->kind == NEXT_HOP_TUNNEL)
		return send_by_tunnel(ctx, identity, hop->tunnel);
	if (hop->kind == NEXT_HOP_HOST) {
		if (hook == HOOK_FROM_POD)
			ctx->tc_classid = FROM_POD_INDEX; /* TC_ACT_OK copies it to tc_index */
		return deliver_to_host(ctx);
	}
	if (hop->kind == NEXT_HOP_ROUTE && route)
		return send_along_route(ctx, route);
	if (hook == HOOK_FROM_POD && is_egress_hop(hop))
		return send_to_egress_gateway(ctx, egress_group_of(hop), hop->tunnel);
	return -DROP_UNKNOWN_NEXT_HOP;
}
