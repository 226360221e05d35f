/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* ICMP errors that the data plane sends. The offending packet is rewritten in place into the
 * error. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <stddef.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/checksum.h"
#include "lib/base/packet.h"
#include "lib/parse/cursor.h"
#include "maps/address.h"

#define QUOTED_IPV4 68 /* the longest IPv4 header and 8 bytes of payload */
#define QUOTED_IPV6 88 /* the IPv6 header and 48 bytes of payload */
#define ERROR_HOPS  64

/* Header of an ICMP or ICMPv6 error. */
struct icmp_error {
	__u8 type;
	__u8 code;
	__be16 checksum;
	__be32 mtu; /* only in "packet too big" errors; IPv4 uses the lower 16 bits */
};

struct error_ipv4 {
	struct ethhdr ethernet;
	struct iphdr ip;
	struct icmp_error error;
	__u8 quoted[QUOTED_IPV4];
} __attribute__((packed));

struct error_ipv6 {
	struct ethhdr ethernet;
	struct ipv6hdr ip;
	struct icmp_error error;
	__u8 quoted[QUOTED_IPV6];
} __attribute__((packed));

/* Resize a packet to the part that an error quotes, and insert `headroom` bytes for the new headers
 * after the Ethernet header. The frame then has `total` bytes. Returns non-zero on failure. */
static __always_inline int quote(struct __sk_buff *ctx, __u32 total, __u32 headroom)
{
	if (bpf_skb_change_tail(ctx, total - headroom, 0))
		return -1;
	if (bpf_skb_adjust_room(ctx, headroom, BPF_ADJ_ROOM_MAC, BPF_F_ADJ_ROOM_NO_CSUM_RESET))
		return -1;
	return bpf_skb_pull_data(ctx, total);
}

static __always_inline int write_icmp4_error(struct __sk_buff *ctx, const struct packet *packet,
					     const struct address *sender,
					     const struct icmp_error *error)
{
	struct error_ipv4 *message;

	if (quote(ctx, sizeof(*message), sizeof(message->ip) + sizeof(message->error)))
		return -1;
	message = frame_bytes(ctx, sizeof(*message));
	if (!message)
		return -1;
	message->ip = (struct iphdr){
	    .version = 4,
	    .ihl = sizeof(message->ip) / 4,
	    .tot_len = bpf_htons(sizeof(*message) - ETH_HLEN),
	    .ttl = ERROR_HOPS,
	    .protocol = IPPROTO_ICMP,
	    .saddr = ipv4_of(sender),
	    .daddr = ipv4_of(&packet->source),
	};
	message->ip.check = checksum((void *)message + ETH_HLEN, sizeof(message->ip));
	message->error = *error;
	message->error.checksum = checksum((void *)message + offsetof(struct error_ipv4, error),
					   sizeof(message->error) + QUOTED_IPV4);
	return 0;
}

static __always_inline int write_icmp6_error(struct __sk_buff *ctx, const struct packet *packet,
					     const struct address *sender,
					     const struct icmp_error *error)
{
	const __u32 bytes = sizeof(struct icmp_error) + QUOTED_IPV6;
	struct error_ipv6 *message;

	if (quote(ctx, sizeof(*message), sizeof(message->ip) + sizeof(message->error)))
		return -1;
	message = frame_bytes(ctx, sizeof(*message));
	if (!message)
		return -1;
	message->ip = (struct ipv6hdr){
	    .version = 6,
	    .payload_len = bpf_htons(bytes),
	    .nexthdr = IPPROTO_ICMP6,
	    .hop_limit = ERROR_HOPS,
	};
	for (int i = 0; i < 4; i++) {
		message->ip.saddr.s6_addr32[i] = word_of(sender, i);
		message->ip.daddr.s6_addr32[i] = word_of(&packet->source, i);
	}
	message->error = *error;
	message->error.checksum =
	    icmp6_checksum((void *)message + ETH_HLEN + offsetof(struct ipv6hdr, saddr),
			   (void *)message + offsetof(struct error_ipv6, error), bytes);
	return 0;
}

/* Rewrite a packet into an ICMP error from `sender` that quotes it; returns non-zero on failure.
 * The caller sets the MAC addresses. */
__noinline int write_error(struct __sk_buff *ctx, const struct packet *packet,
			   const struct address *sender, const struct icmp_error *error)
{
	if (!packet || !sender || !error)
		return -1;
	return packet->family == 6 ? write_icmp6_error(ctx, packet, sender, error)
				   : write_icmp4_error(ctx, packet, sender, error);
}
