/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Forwarding of packets that may pass: into a pod, into the tunnel, or to this host's stack; and
 * their exit. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/address.h"
#include "lib/config.h"
#include "lib/count.h"
#include "lib/cursor.h"
#include "lib/encap.h"
#include "lib/fragment.h"
#include "lib/likely.h"
#include "lib/translate.h"
#include "maps/conntrack.h"
#include "maps/metrics.h"

/* Exit of every packet that isn't dropped: count it, and return the TC action. */
static __always_inline int forwarded(struct __sk_buff *ctx, const struct packet *packet, int action)
{
	count(FORWARDED, packet->hook, ctx->len);
	return action;
}

/* Mark of packets that were decided and go through a pod's queue. A pod's own marks end at its
 * link, and what a process of this host sends came by no device. */
#define QUEUED_MARK 0xc111a0fe

/* Tell whether a packet that leaves for a pod was decided before. */
static __always_inline bool is_queued(const struct __sk_buff *ctx)
{
	return ctx->mark == QUEUED_MARK && ctx->ingress_ifindex;
}

/* Deliver to a pod, past the host's end of its link, unless the pod's rate is limited there; it
 * sees the gateway as the sender. */
static __always_inline int deliver_to_pod(struct __sk_buff *ctx, const struct ct_side *side)
{
	struct ethhdr *ethernet = (void *)(long)ctx->data;

	if (!is_in_frame(ctx, ethernet + 1))
		return -DROP_INVALID_PACKET;
	copy_mac(ethernet->h_dest, side->mac);
	write_gateway_mac(ethernet->h_source);
	if (unlikely(side->is_queued)) {
		ctx->mark = QUEUED_MARK;
		return bpf_redirect(side->ifindex, 0);
	}
	return bpf_redirect_peer(side->ifindex, 0);
}

/* Deliver to this host's stack, whatever MAC address the sender took for the gateway's. */
static __always_inline int deliver_to_host(struct __sk_buff *ctx)
{
	if (ctx->pkt_type != PACKET_HOST)
		bpf_skb_change_type(ctx, PACKET_HOST);
	return TC_ACT_OK;
}

static __always_inline int send_by_side(struct __sk_buff *ctx, const struct packet *packet,
					const struct ct_side *side, __u32 identity)
{
	if (packet->hook == HOOK_TO_POD)
		return TC_ACT_OK;
	if (side->tunnel)
		return encapsulate(ctx, packet, identity, side->tunnel);
	if (side->ifindex)
		return deliver_to_pod(ctx, side);
	return deliver_to_host(ctx);
}

/* Forward a packet of a flow where its side says; returns a verdict. */
static __always_inline int forward(struct __sk_buff *ctx, const struct packet *packet,
				   const struct ct_side *side, __u32 identity)
{
	int verdict = send_by_side(ctx, packet, side, identity);

	if (packet->translation)
		return verdict < 0 ? verdict : translate_frame(ctx, packet) ?: verdict;
	track_fragment(ctx, packet);
	return verdict;
}
