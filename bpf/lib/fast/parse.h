/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Parser of the fast path (lib/fast/path.h). It reads only the fields that the fast path needs.
 *
 * It accepts TCP and UDP without IP options, extension headers or fragmentation. The checksum must
 * be complete, or its offload must be that of the packet's own L4 header. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/ct/key.h"
#include "lib/parse/cursor.h"
#include "lib/parse/icmp.h"
#include "lib/parse/ipv4.h"
#include "lib/parse/l4.h"
#include "lib/parse/offload.h"
#include "lib/parse/tunnel.h"
#include "lib/table/search.h"
#include "maps/metrics.h"

#define IPV6_VERSION_6    0x60
#define IPV6_VERSION_MASK 0xf0 /* the other bits of the first byte belong to the traffic class */

struct fast_packet {
	struct ct_key key;
	struct tunnel_source source; /* at HOOK_FROM_OVERLAY only */
	__be32 acknowledged;
	__u32 from; /* side that sent the packet */
	__u32 tcp_flags;
	__u16 family; /* this member and the next are set by complete_fast_packet() */
	__u16 hook;
};

/* Outcomes of the fast path other than a TC action. */
enum fast_outcome {
	FAST_MISS = -2,     /* the packet is unchanged, and the general path must handle it */
	FAST_NEW_FLOW = -3, /* the packet is a SYN, or a datagram without a conntrack entry */
};

_Static_assert(FAST_MISS < TC_ACT_UNSPEC, "outcomes differ from all TC actions");

/* Prepare a packet as the argument of a global function, of which Linux 6.1 requires all bytes to
 * be initialised. `family` and `hook` must be constants. */
static __always_inline void complete_fast_packet(struct fast_packet *fast, __u32 family, __u32 hook)
{
	for (int i = key_words(family); i < key_words(6); i++)
		fast->key.word[i] = 0;
	if (hook == HOOK_FROM_POD)
		fast->source = (struct tunnel_source){};
	fast->family = family;
	fast->hook = hook;
}

static __always_inline __u8 fast_protocol(const struct fast_packet *fast)
{
	return fast->family == 6 ? protocol_of(6, &fast->key) : protocol_of(4, &fast->key);
}

/* Copy the address of one side of a completed packet; returns its port. */
static __always_inline __be16 read_fast_end(const struct fast_packet *fast, __u32 side,
					    struct address *address)
{
	const __u64 *word = fast->key.word;

	if (fast->family == 6) {
		copy_address(address, (const struct address *)&word[2 * (side & 1)]);
		return port_of(6, &fast->key, side);
	}
	map_ipv4(address, word[0] >> 32 * (side & 1));
	return port_of(4, &fast->key, side);
}

/* Return the sequence number of a TCP segment that this parser has accepted. */
static __always_inline __u32 fast_sequence(struct __sk_buff *ctx, __u32 family)
{
	const struct l4_header *l4 = (void *)(long)ctx->data + min_l4_offset(family);

	return is_in_frame(ctx, l4 + 1) ? bpf_ntohl(l4->sequence) : 0;
}

/* Parse the L4 header of a packet with `bytes` of IP payload; returns false if the packet is not
 * eligible for the fast path. */
static __always_inline bool parse_fast_l4(struct __sk_buff *ctx, const struct l4_header *l4,
					  __u32 bytes, __u8 protocol, struct fast_packet *fast)
{
	if (protocol == IPPROTO_TCP) {
		if (bytes < TCP_HEADER_BYTES || !is_in_frame(ctx, l4 + 1))
			return false;
		fast->acknowledged = l4->acknowledged;
		fast->tcp_flags = l4->tcp_flags;
		return true;
	}
	fast->acknowledged = 0;
	fast->tcp_flags = 0;
	return protocol == IPPROTO_UDP && bytes >= L4_PORTS_BYTES &&
	       l4->destination_port != bpf_htons(tunnel_port);
}

static __always_inline bool parse_fast_ipv4(struct __sk_buff *ctx, const struct iphdr *ip,
					    struct fast_packet *fast)
{
	const struct l4_header *l4 = (const void *)(ip + 1);
	__u32 bytes;

	if (!is_in_frame(ctx, &l4->acknowledged))
		return false;
	bytes = bpf_ntohs(ip->tot_len);
	if (*(const __u8 *)ip != IPV4_NO_OPTIONS || bytes < sizeof(*ip) ||
	    ETH_HLEN + bytes > ctx->len ||
	    ip->frag_off & bpf_htons(MORE_FRAGMENTS | FRAGMENT_OFFSET))
		return false;
	if (!parse_fast_l4(ctx, l4, bytes - sizeof(*ip), ip->protocol, fast) ||
	    !has_l4_checksum_offload(ctx, ip->protocol, min_l4_offset(4)))
		return false;
	fast->from = ct4_key_between(&fast->key, ip->saddr, ip->daddr, l4->source_port,
				     l4->destination_port, ip->protocol);
	return true;
}

static __always_inline bool parse_fast_ipv6(struct __sk_buff *ctx, const struct ipv6hdr *ip,
					    struct fast_packet *fast)
{
	const struct l4_header *l4 = (const void *)(ip + 1);
	__u32 bytes;

	if (!is_in_frame(ctx, &l4->acknowledged))
		return false;
	bytes = bpf_ntohs(ip->payload_len);
	if ((*(const __u8 *)ip & IPV6_VERSION_MASK) != IPV6_VERSION_6 ||
	    ETH_HLEN + sizeof(*ip) + bytes > ctx->len)
		return false;
	if (!parse_fast_l4(ctx, l4, bytes, ip->nexthdr, fast) ||
	    !has_l4_checksum_offload(ctx, ip->nexthdr, min_l4_offset(6)))
		return false;
	fast->from = ct6_key_between(&fast->key, (const void *)&ip->saddr, (const void *)&ip->daddr,
				     l4->source_port, l4->destination_port, ip->nexthdr);
	return true;
}
