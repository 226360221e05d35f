// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* Entry point at the drivers of uplinks, over the maps and variables of cilia.c. */
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#pragma clang diagnostic ignored "-Wunused-function" /* those for TC, in headers that both share   \
						      */

#include "lib/base/count.h"
#include "lib/nodeport/xdp.h"

char _license[] SEC("license") = "Dual BSD/GPL";

/* Packets that come to this node from outside, before from_uplink gets those that are left. */
SEC("xdp")
int balance_xdp(struct xdp_md *ctx)
{
	const struct ethhdr *ethernet = xdp_bytes(ctx, 0, sizeof(*ethernet));
	int action = XDP_PASS;

	if (!ethernet || !has_external_flows())
		return XDP_PASS;
	if (ethernet->h_proto == bpf_htons(ETH_P_IP))
		action = xdp_relay(ctx, 4);
	else if (ethernet->h_proto == bpf_htons(ETH_P_IPV6))
		action = xdp_relay(ctx, 6);
	if (action == XDP_TX)
		count(FORWARDED, HOOK_XDP, xdp_length(ctx));
	return action;
}
