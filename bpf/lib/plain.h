/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Plain packets, read no further than the front path needs (lib/fast.h): TCP and UDP without IP
 * options, extension headers or fragments, whose checksum is made, or is to be made in their own
 * header. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/config.h"
#include "lib/conntrack.h"
#include "lib/cursor.h"
#include "lib/encap.h"
#include "lib/ipv4.h"
#include "lib/l4.h"
#include "lib/offload.h"

#define IPV6_PLAIN   0x60
#define IPV6_VERSION 0xf0 /* the other bits of the first byte are of the traffic class */

/* TCP header as far as it is looked at; UDP has the ports. */
struct plain_l4 {
	__be16 source_port;
	__be16 destination_port;
	__be32 sequence; /* UDP: length and checksum */
	__be32 acknowledged;
	__u8 length;
	__u8 tcp_flags;
	__u8 rest[6];
};

struct plain {
	union ct_key key;
	struct sender sender; /* from the overlay */
	__be32 acknowledged;
	__u32 from; /* side that sent it */
	__u32 tcp_flags;
	__u8 hook; /* HOOK_FROM_POD or HOOK_FROM_OVERLAY */
	__u8 family;
	__u16 pad;
};

/* Place in the frame of what is behind a plain IP header. */
static __always_inline __u32 plain_offset(__u32 family)
{
	return ETH_HLEN + (family == 6 ? sizeof(struct ipv6hdr) : sizeof(struct iphdr));
}

/* Sequence number of a plain segment. */
static __always_inline __u32 plain_sequence(struct __sk_buff *ctx, __u32 family)
{
	const struct plain_l4 *l4 = (void *)(long)ctx->data + plain_offset(family);

	return is_in_frame(ctx, l4 + 1) ? bpf_ntohl(l4->sequence) : 0;
}

/* Read the header behind IP, of which the packet has `bytes`; false if it isn't plain. */
static __always_inline bool read_plain_l4(struct __sk_buff *ctx, const struct plain_l4 *l4,
					  __u32 bytes, __u8 protocol, struct plain *plain)
{
	if (protocol == IPPROTO_TCP) {
		if (bytes < TCP_HEADER_BYTES || !is_in_frame(ctx, l4 + 1))
			return false;
		plain->acknowledged = l4->acknowledged;
		plain->tcp_flags = l4->tcp_flags;
		return true;
	}
	plain->acknowledged = 0;
	plain->tcp_flags = 0;
	return protocol == IPPROTO_UDP && bytes >= L4_PORTS_BYTES &&
	       l4->destination_port != bpf_htons(tunnel_port);
}

static __always_inline bool read_plain_ipv4(struct __sk_buff *ctx, const struct iphdr *ip,
					    struct plain *plain)
{
	const struct plain_l4 *l4 = (const void *)(ip + 1);
	__u32 bytes;

	if (!is_in_frame(ctx, &l4->acknowledged))
		return false;
	bytes = bpf_ntohs(ip->tot_len);
	if (*(const __u8 *)ip != IPV4_PLAIN || bytes < sizeof(*ip) || ETH_HLEN + bytes > ctx->len ||
	    ip->frag_off & bpf_htons(MORE_FRAGMENTS | FRAGMENT_OFFSET))
		return false;
	if (!read_plain_l4(ctx, l4, bytes - sizeof(*ip), ip->protocol, plain) ||
	    !has_plain_checksum(ctx, ip->protocol, plain_offset(4)))
		return false;
	plain->from = ct4_key_between(&plain->key, ip->saddr, ip->daddr, l4->source_port,
				      l4->destination_port, ip->protocol);
	return true;
}

static __always_inline bool read_plain_ipv6(struct __sk_buff *ctx, const struct ipv6hdr *ip,
					    struct plain *plain)
{
	const struct plain_l4 *l4 = (const void *)(ip + 1);
	__u32 bytes;

	if (!is_in_frame(ctx, &l4->acknowledged))
		return false;
	bytes = bpf_ntohs(ip->payload_len);
	if ((*(const __u8 *)ip & IPV6_VERSION) != IPV6_PLAIN ||
	    ETH_HLEN + sizeof(*ip) + bytes > ctx->len)
		return false;
	if (!read_plain_l4(ctx, l4, bytes, ip->nexthdr, plain) ||
	    !has_plain_checksum(ctx, ip->nexthdr, plain_offset(6)))
		return false;
	plain->from =
	    ct6_key_between(&plain->key, (const void *)&ip->saddr, (const void *)&ip->daddr,
			    l4->source_port, l4->destination_port, ip->nexthdr);
	return true;
}
