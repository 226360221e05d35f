/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* GSO packets on the fast path (lib/fast/path.h). They carry nearly all the data of a stream. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/emit/pmtu.h"
#include "lib/parse/cursor.h"
#include "lib/parse/l4.h"
#include "lib/parse/offload.h"

/* Return true if a packet that lib/fast/parse.h has accepted will be cut into valid segments that
 * fit into the tunnel. */
__noinline bool segments_fit_tunnel(struct __sk_buff *ctx)
{
	const struct ethhdr *ethernet = frame_bytes(ctx, ETH_HLEN + sizeof(struct iphdr));
	const struct ipv6hdr *ipv6;
	const struct iphdr *ipv4;
	__u32 family, protocol;

	if (!ethernet || !ctx->gso_size)
		return false;
	ipv4 = (const void *)(ethernet + 1);
	ipv6 = (const void *)ipv4;
	family = ethernet->h_proto == bpf_htons(ETH_P_IP) ? 4 : 6;
	protocol = family == 4 ? ipv4->protocol : ipv6->nexthdr;
	if (reads_offload && !fits_segmentation(ctx, family, protocol))
		return false;
	return wire_bytes_at(ctx, min_l4_offset(family), protocol) <= overlay_mtu;
}
