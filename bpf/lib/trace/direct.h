/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Direct flows: a pod called another node's pod by its own address, not through a Service. Only the
 * client's node sees this, so it tells the server's node by the inner source MAC address. The mark
 * affects only events. A flow without it may or may not belong to a Service. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/packet.h"
#include "lib/parse/cursor.h"

static __always_inline void write_direct_mac(__u8 *mac)
{
	write_gateway_mac(mac);
	mac[ETH_ALEN - 1] = 'd';
}

/* Mark a client's frame that is about to enter the tunnel. */
static __always_inline void mark_direct(struct __sk_buff *ctx)
{
	struct ethhdr *ethernet = (void *)(long)ctx->data;

	if (marks_direct_flows && is_in_frame(ctx, ethernet + 1))
		write_direct_mac(ethernet->h_source);
}

/* Set `is_direct` of a packet from the tunnel. */
__noinline int detect_direct(struct __sk_buff *ctx, struct packet *packet)
{
	__u8 mac[ETH_ALEN] __attribute__((aligned(4)));

	write_direct_mac(mac);
	if (packet)
		packet->is_direct = has_mac(ctx, mac);
	return 0;
}
