/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The host's IPsec policies. They apply only in the host's stack, which the programs can bypass.
 * The programs read the kernel's own counters, so they notice a new policy without the agent. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_core_read.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/kfuncs.h"

/* These mirror the kernel's include/net/netns/xfrm.h. Later counts are those of sockets. */
enum { IPSEC_IN, IPSEC_OUT, IPSEC_FORWARD, IPSEC_DIRECTIONS };

struct netns_xfrm___ipsec {
	unsigned int idx_generator; /* grows with each new policy; Linux 6.6 and 6.1.60 */
	unsigned int policy_count[IPSEC_DIRECTIONS];
} __attribute__((preserve_access_index));

struct net___ipsec {
	struct netns_xfrm___ipsec xfrm; /* only with CONFIG_XFRM */
} __attribute__((preserve_access_index));

struct net_device___ipsec {
	struct {
		struct net___ipsec *net;
	} nd_net;
} __attribute__((preserve_access_index));

struct sk_buff___ipsec {
	struct net_device___ipsec *dev;
} __attribute__((preserve_access_index));

/* Read a member of a kernel struct. Before Linux 6.2 that needs a helper call. */
#define READ_KERNEL(pointer, member)                                                               \
	(reads_offload ? (pointer)->member : BPF_CORE_READ(pointer, member))

static __always_inline bool can_read_ipsec(void)
{
	return reads_ipsec && bpf_core_field_exists(struct net___ipsec, xfrm);
}

static __always_inline struct net___ipsec *namespace_of(struct __sk_buff *ctx)
{
	struct sk_buff___ipsec *skb = reads_offload ? bpf_cast_to_kern_ctx(ctx) : ctx;
	struct net_device___ipsec *device = READ_KERNEL(skb, dev);

	return READ_KERNEL(device, nd_net.net);
}

/* Return true if the host has IPsec policies other than those of sockets. */
__noinline bool has_ipsec_policies(struct __sk_buff *ctx)
{
	struct net___ipsec *net;

	if (!can_read_ipsec())
		return false;
	net = namespace_of(ctx);
	return READ_KERNEL(net, xfrm.policy_count[IPSEC_IN]) |
	       READ_KERNEL(net, xfrm.policy_count[IPSEC_OUT]) |
	       READ_KERNEL(net, xfrm.policy_count[IPSEC_FORWARD]);
}

/* Return true if flows between pods and uplinks may bypass the host's stack at this moment. */
static __always_inline bool may_bypass_stack(struct __sk_buff *ctx)
{
	return routes_in_bpf && !(yields_to_host && has_ipsec_policies(ctx));
}

/* Return true if the host's IPsec has decrypted a packet. */
__noinline bool was_decrypted(struct __sk_buff *ctx)
{
	struct bpf_xfrm_state state;

	return can_read_ipsec() && !bpf_skb_get_xfrm_state(ctx, 0, &state, sizeof(state), 0);
}

#define NO_OUTBOUND_IPSEC 1

/* Return NO_OUTBOUND_IPSEC, or a number that changes when an outbound policy is added. */
__noinline __u32 outbound_ipsec_version(struct __sk_buff *ctx)
{
	struct net___ipsec *net;
	__u32 policies, added = 0;

	if (!can_read_ipsec())
		return NO_OUTBOUND_IPSEC;
	net = namespace_of(ctx);
	policies = READ_KERNEL(net, xfrm.policy_count[IPSEC_OUT]);
	if (!policies)
		return NO_OUTBOUND_IPSEC;
	if (bpf_core_field_exists(net->xfrm.idx_generator))
		added = READ_KERNEL(net, xfrm.idx_generator);
	return ((added << 10) + policies) << 2 | 2;
}
