/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Reads and writes the TCP segments of a handshake, in Envoy's network namespace. The data plane
 * has already checked these packets. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <stdbool.h>
#include <stddef.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/checksum.h"
#include "maps/address.h"

enum { SYN = 0x02, RST = 0x04, ACK = 0x10 };

/* A segment without data. Its start has the layout of struct handshake_key. */
struct segment {
	struct address source;
	struct address destination;
	struct {
		__be16 source_port;
		__be16 destination_port;
		__be32 sequence;
		__be32 acknowledged;
		__u8 length; /* in 32-bit words, in the upper 4 bits */
		__u8 flags;
		__be16 window;
		__be16 checksum;
		__be16 urgent;
		__u8 options[40]; /* padded with zeros */
	} tcp;
};

#define FIXED_TCP_BYTES  20
#define IPV4_IN(address) (((__be32 *)&(address))[3])

static __always_inline bool is_ipv6(const struct __sk_buff *ctx)
{
	return ctx->protocol == bpf_htons(ETH_P_IPV6);
}

static __always_inline __u32 ip_bytes(const struct __sk_buff *ctx)
{
	return is_ipv6(ctx) ? sizeof(struct ipv6hdr) : sizeof(struct iphdr);
}

/* Read the IP header at `offset` into a zeroed segment. Returns the protocol that follows, or 0 for
 * a fragment or a header with options. */
static __always_inline __u8 read_addresses(struct __sk_buff *ctx, __u32 offset, struct segment *to)
{
	union {
		struct iphdr ip;
		struct ipv6hdr ipv6;
	} header;

	if (is_ipv6(ctx)) {
		if (bpf_skb_load_bytes(ctx, offset, &header, sizeof(header.ipv6)))
			return 0;
		to->source = *(struct address *)&header.ipv6.saddr;
		to->destination = *(struct address *)&header.ipv6.daddr;
		return header.ipv6.nexthdr;
	}
	if (bpf_skb_load_bytes(ctx, offset, &header, sizeof(header.ip)) || header.ip.ihl != 5 ||
	    header.ip.frag_off & bpf_htons(0x3fff))
		return 0;
	((__be32 *)&to->source)[2] = ((__be32 *)&to->destination)[2] = bpf_htonl(0xffff);
	IPV4_IN(to->source) = header.ip.saddr;
	IPV4_IN(to->destination) = header.ip.daddr;
	return header.ip.protocol;
}

/* Add the options to a segment that has its fixed header; returns false on failure. */
static __always_inline bool read_options(struct __sk_buff *ctx, struct segment *to)
{
	__u64 words = (to->tcp.length >> 4) - 6; /* of the options, less one */

	if (to->tcp.length >> 4 == 5)
		return true;
	asm volatile("" : "+r"(words)); /* so that the verifier sees this very bound */
	return words < 10 && !bpf_skb_load_bytes(ctx, ETH_HLEN + ip_bytes(ctx) + FIXED_TCP_BYTES,
						 to->tcp.options, 4 * words + 4);
}

static __always_inline long write_ip(struct __sk_buff *ctx, const struct segment *from, __u32 bytes)
{
	if (is_ipv6(ctx)) {
		struct ipv6hdr ipv6 = {.version = 6,
				       .payload_len = bpf_htons(bytes),
				       .nexthdr = IPPROTO_TCP,
				       .hop_limit = 64};

		*(struct address *)&ipv6.saddr = from->source;
		*(struct address *)&ipv6.daddr = from->destination;
		return bpf_skb_store_bytes(ctx, ETH_HLEN, &ipv6, sizeof(ipv6), 0);
	}
	struct iphdr ip = {.version = 4,
			   .ihl = 5,
			   .tot_len = bpf_htons(sizeof(ip) + bytes),
			   .frag_off = bpf_htons(0x4000), /* don't fragment */
			   .ttl = 64,
			   .protocol = IPPROTO_TCP,
			   .saddr = IPV4_IN(from->source),
			   .daddr = IPV4_IN(from->destination)};

	ip.check = checksum(&ip, sizeof(ip));
	return bpf_skb_store_bytes(ctx, ETH_HLEN, &ip, sizeof(ip), 0);
}

/* Replace the packet in a frame with a segment whose checksum is 0; returns false on failure.
 *
 * The frame always changes its length, which makes the kernel forget a NIC's sum of the old bytes.
 * The checksum takes two steps, because only the kernel knows whether offload will do the second.
 */
static __noinline bool write_segment(struct __sk_buff *ctx, struct segment *from)
{
	__u32 start = ETH_HLEN + ip_bytes(ctx), bytes = (from->tcp.length >> 4) * 4;
	__u32 field = start + offsetof(typeof(from->tcp), checksum);
	__s64 pseudo = bpf_csum_diff(NULL, 0, (void *)from, 2 * sizeof(struct address),
				     bpf_htons(IPPROTO_TCP + bytes));
	__s64 sum = bpf_csum_diff(NULL, 0, (void *)&from->tcp, sizeof(from->tcp), 0);

	return !(
	    bpf_skb_change_tail(ctx, start + sizeof(from->tcp) + 4, 0) ||
	    bpf_skb_store_bytes(ctx, start, &from->tcp, sizeof(from->tcp), BPF_F_INVALIDATE_HASH) ||
	    bpf_skb_change_tail(ctx, start + bytes, 0) || write_ip(ctx, from, bytes) ||
	    bpf_l4_csum_replace(ctx, field, 0, pseudo, BPF_F_PSEUDO_HDR) ||
	    bpf_l4_csum_replace(ctx, field, 0, sum, 0));
}
