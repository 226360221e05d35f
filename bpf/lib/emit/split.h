/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Splitting of an IPv4 fragment that an added option has made too long (RFC 791, 3.2). The kernel
 * fragments only behind the host's forward chain, which may drop the packet. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/ip.h>
#include <stdbool.h>
#include <stddef.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/parse/ipv4.h"

#define MAX_TAIL_BYTES 24 /* an option of 16 bytes, and the rounding to a multiple of 8 */

/* Replace a 16-bit field of the IPv4 header; returns non-zero on failure. */
static __always_inline int set_ipv4_field(struct __sk_buff *ctx, __u32 offset, __u16 value)
{
	__be16 old = 0, new = bpf_htons(value);

	return bpf_skb_load_bytes(ctx, ETH_HLEN + offset, &old, sizeof(old)) ||
	       bpf_l3_csum_replace(ctx, ETH_HLEN + offsetof(struct iphdr, check), old, new,
				   sizeof(new)) ||
	       bpf_skb_store_bytes(ctx, ETH_HLEN + offset, &new, sizeof(new), 0);
}

/* Cut a packet to `bytes`, and set its fragment offset and flags; returns non-zero on failure. */
static __always_inline int cut_fragment(struct __sk_buff *ctx, __u32 bytes, __u32 position)
{
	return bpf_skb_change_tail(ctx, ETH_HLEN + bytes, 0) ||
	       set_ipv4_field(ctx, offsetof(struct iphdr, tot_len), bytes) ||
	       set_ipv4_field(ctx, offsetof(struct iphdr, frag_off), position);
}

/* Send as much of a fragment as fits into `mtu` out of device `ifindex`, and leave the rest in the
 * frame as another fragment. The frame must have its final MAC addresses and mark, and its options
 * must be those that every fragment carries. Returns non-zero on failure. */
__noinline int send_fragment_head(struct __sk_buff *ctx, __u32 ifindex, __u32 mtu)
{
	__u32 header, head, position;
	__u8 tail[MAX_TAIL_BYTES] = {};
	struct iphdr ip = {};
	__u64 tail_bytes;

	if (bpf_skb_load_bytes(ctx, ETH_HLEN, &ip, sizeof(ip)))
		return -1;
	header = ip.ihl * 4;
	head = (mtu - header) & ~7;
	position = bpf_ntohs(ip.frag_off);
	/* Linux 6.1 learns no lower bound from a comparison with 0, so 1 is added after the check.
	 */
	tail_bytes = bpf_ntohs(ip.tot_len) - header - head - 1;
	barrier_var(tail_bytes);
	if (tail_bytes >= MAX_TAIL_BYTES)
		return -1;
	tail_bytes++;
	if (bpf_skb_load_bytes(ctx, ETH_HLEN + header + head, tail, tail_bytes) ||
	    cut_fragment(ctx, header + head, position | MORE_FRAGMENTS))
		return -1;
	bpf_clone_redirect(ctx, ifindex, 0);
	return bpf_skb_store_bytes(ctx, ETH_HLEN + header, tail, MAX_TAIL_BYTES, 0) ||
	       cut_fragment(ctx, header + tail_bytes, position + head / 8);
}
