/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Bits of the packet mark (skb->mark). No other file defines a mark.
 *
 * Cilia uses only the highest byte, because other software on a node uses the lower three:
 *
 *   0xff000000  Cilia
 *   0x00ff0000  Tailscale
 *   0x0000c000  kube-proxy and kubelet (masquerade, drop)
 *   0x00ffffff  Docker, as whole values: swarm services from 256 up, overlay encryption 0xd0c4e3
 */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#define MARK_MASK 0xff000000

/* Policy allowed the packet, and it is on its way to the queue of a rate-limited pod. */
#define MARK_QUEUED 0xc2000000
/* The packet is relayed for a NodePort, so to_uplink leaves it alone. */
#define MARK_RELAYED 0xc3000000
/* The packet is relayed through the host's stack, which fragments it. The stack refuses to forward
 * a packet with a local source address, so to_uplink writes that address afterwards. */
#define MARK_RELAYED_SNAT 0xc4000000
/* The DNS proxy sent the packet for a pod. A pod's own mark is cleared by its veth pair. */
#define MARK_UPSTREAM 0xc5000000
/* Envoy sent the packet with a pod's address. */
#define MARK_ENVOY 0xc6000000
/* The host firewall has injected a response for the host at a device's ingress. */
#define MARK_FOR_HOST 0xc8000000

_Static_assert(!(MARK_MASK & (0x00ff0000 | 0xc000 | 0xd0c4e3)), "marks of other software");

/* Return true if a packet has MARK_QUEUED. This mark skips policy, so it must match exactly, and
 * the packet must have arrived on a device: a process on the host can set any mark. */
static __always_inline bool is_marked_queued(const struct __sk_buff *ctx)
{
	return ctx->mark == MARK_QUEUED && ctx->ingress_ifindex;
}

/* Return MARK_RELAYED or MARK_RELAYED_SNAT if a forwarded packet has it, or else 0. The host's
 * firewall may have added bits of its own. */
static __always_inline __u32 relay_mark(const struct __sk_buff *ctx)
{
	__u32 mark = ctx->mark;

	if (!ctx->ingress_ifindex)
		return 0;
	if ((mark & MARK_MASK) == MARK_RELAYED)
		return MARK_RELAYED;
	if ((mark & MARK_MASK) == MARK_RELAYED_SNAT)
		return MARK_RELAYED_SNAT;
	return 0;
}

/* Value of tc_index that marks a packet that from_pod has passed to the host's stack. Only such a
 * packet costs to_uplink a search for the host's NAT (lib/ct/host_nat.h). */
#define FROM_POD_INDEX 0xc11e

static __always_inline void clear_from_pod(struct __sk_buff *ctx)
{
	if (ctx->tc_index == FROM_POD_INDEX)
		ctx->tc_index = 0;
}

/* Value of tc_index that marks a packet from one of Cilia's WireGuard devices. It survives the
 * VXLAN device. It is not a packet mark, because firewall rules overwrite those. */
#define DECRYPTED_INDEX 0xc11d

static __always_inline bool is_decrypted(const struct __sk_buff *ctx)
{
	return ctx->tc_index == DECRYPTED_INDEX;
}
