/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Rewriting of plain TCP and UDP, without options or fragments: in place. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/checksum.h"
#include "lib/cursor.h"
#include "lib/offload.h"
#include "lib/rewrite.h"

/* Replace words; returns what that adds to a sum over them (RFC 1624). */
static __always_inline __u32 replace_words(__be32 *words, const __be32 *by, int count)
{
	__u64 sum = 0;

	for (int i = 0; i < count; i++) {
		sum += (__u64)~words[i] + by[i];
		words[i] = by[i];
	}
	return (sum & 0xffff) + (sum >> 16);
}

/* Update the checksum at the constant `offset` by what an address and a port have added; returns 0
 * or a verdict. The kernel's two calls cost as much as all the rest of a packet's way. */
static __always_inline int update_plain_checksum(struct __sk_buff *ctx, __u32 offset, __u32 family,
						 bool is_udp, __u32 by_address, __u32 by_port)
{
	__u64 flags = is_udp ? BPF_F_MARK_MANGLED_0 : 0;
	__u32 state = checksum_state(ctx);
	void *frame = frame_bytes(ctx, offset + sizeof(__sum16));
	__sum16 *field = frame + offset, sum;

	if (!frame || state == CHECKSUM_COMPLETE) {
		if (bpf_l4_csum_replace(ctx, offset, 0, by_port, flags) ||
		    bpf_l4_csum_replace(ctx, offset, 0, by_address,
					flags | BPF_F_PSEUDO_HDR |
					    (family == 6 ? ipv6_checksum_flag : 0)))
			return -DROP_INVALID_PACKET;
		return 0;
	}
	if (state ==
	    CHECKSUM_PARTIAL) /* it has the pseudo-header's sum, and a device adds the rest */
		sum = ~fold(*field + by_address);
	else
		sum = fold((__u16) ~*field + by_address + by_port);
	if (!is_udp)
		*field = sum;
	else if (*field)
		*field = sum ?: 0xffff;
	return 0;
}

/* Give the source or destination of a plain packet an address and a port; returns 0 or a verdict.
 * `family` is a constant. */
static __always_inline int rewrite_plain(struct __sk_buff *ctx, __u32 family, bool is_source,
					 const struct address *address, __be16 port)
{
	const __u32 l4 = ETH_HLEN + (family == 6 ? sizeof(struct ipv6hdr) : sizeof(struct iphdr));
	const int words = family == 6 ? 4 : 1;
	const __be32 *by = (const __be32 *)address->byte + 4 - words;
	void *frame = frame_bytes(ctx, l4 + L4_PORTS_BYTES);
	struct ipv6hdr *ipv6 = frame + ETH_HLEN;
	struct iphdr *ip = frame + ETH_HLEN;
	__u32 difference, by_port;
	__be16 *ports = frame + l4, former;

	if (!frame)
		return -DROP_INVALID_PACKET;
	if (is_source) { /* both IP headers end with source and destination */
		difference = replace_words((__be32 *)ports - 2 * words, by, words);
		former = ports[0];
		ports[0] = port;
		barrier();
	} else {
		difference = replace_words((__be32 *)ports - words, by, words);
		former = ports[1];
		ports[1] = port;
	}
	if (family == 4)
		ip->check = fold(difference + (__u16)~ip->check);
	by_port = (__u16)~former + port;
	if ((family == 6 ? ipv6->nexthdr : ip->protocol) == IPPROTO_TCP)
		return update_plain_checksum(ctx, l4 + TCP_CHECKSUM_OFFSET, family, false,
					     difference, by_port);
	return update_plain_checksum(ctx, l4 + UDP_CHECKSUM_OFFSET, family, true, difference,
				     by_port);
}
