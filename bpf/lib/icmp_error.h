/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* ICMP errors that the programs send: a packet is turned into the error about it. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <stddef.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/address.h"
#include "lib/checksum.h"
#include "lib/cursor.h"
#include "lib/packet.h"

#define QUOTED_IPV4 68 /* the longest header and 8 bytes */
#define QUOTED_IPV6 88 /* the header and 48 bytes */
#define ERROR_HOPS  64

/* Header of an error of either family. */
struct icmp_error {
	__u8 type;
	__u8 code;
	__be16 checksum;
	__be32 mtu; /* too big; IPv4: in the lower half */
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

/* Cut a packet to what an error quotes of it, and make room for headers before it. */
static __always_inline int quote(struct __sk_buff *ctx, __u32 whole, __u32 room)
{
	if (bpf_skb_change_tail(ctx, whole - room, 0))
		return -1;
	if (bpf_skb_adjust_room(ctx, room, BPF_ADJ_ROOM_MAC, BPF_F_ADJ_ROOM_NO_CSUM_RESET))
		return -1;
	return bpf_skb_pull_data(ctx, whole);
}

static __always_inline int answer_ipv4(struct __sk_buff *ctx, const struct packet *packet,
				       const struct address *sender, const struct icmp_error *error)
{
	struct error_ipv4 *answer;

	if (quote(ctx, sizeof(*answer), sizeof(answer->ip) + sizeof(answer->error)))
		return -1;
	answer = frame_bytes(ctx, sizeof(*answer));
	if (!answer)
		return -1;
	answer->ip = (struct iphdr){
	    .version = 4,
	    .ihl = sizeof(answer->ip) / 4,
	    .tot_len = bpf_htons(sizeof(*answer) - ETH_HLEN),
	    .ttl = ERROR_HOPS,
	    .protocol = IPPROTO_ICMP,
	    .saddr = ipv4_of(sender),
	    .daddr = ipv4_of(&packet->source),
	};
	answer->ip.check = checksum((void *)answer + ETH_HLEN, sizeof(answer->ip));
	answer->error = *error;
	answer->error.checksum = checksum((void *)answer + offsetof(struct error_ipv4, error),
					  sizeof(answer->error) + QUOTED_IPV4);
	return 0;
}

static __always_inline int answer_ipv6(struct __sk_buff *ctx, const struct packet *packet,
				       const struct address *sender, const struct icmp_error *error)
{
	const __u32 bytes = sizeof(struct icmp_error) + QUOTED_IPV6;
	struct error_ipv6 *answer;

	if (quote(ctx, sizeof(*answer), sizeof(answer->ip) + sizeof(answer->error)))
		return -1;
	answer = frame_bytes(ctx, sizeof(*answer));
	if (!answer)
		return -1;
	answer->ip = (struct ipv6hdr){
	    .version = 6,
	    .payload_len = bpf_htons(bytes),
	    .nexthdr = IPPROTO_ICMP6,
	    .hop_limit = ERROR_HOPS,
	};
	for (int i = 0; i < 4; i++) {
		answer->ip.saddr.s6_addr32[i] = word_of(sender, i);
		answer->ip.daddr.s6_addr32[i] = word_of(&packet->source, i);
	}
	answer->error = *error;
	answer->error.checksum =
	    icmp6_checksum((void *)answer + ETH_HLEN + offsetof(struct ipv6hdr, saddr),
			   (void *)answer + offsetof(struct error_ipv6, error), bytes);
	return 0;
}

/* Turn a packet into an error that `sender` says about it, but for its MAC addresses; non-zero on
 * failure. Global, so that the verifier looks at it once. */
__noinline int write_error(struct __sk_buff *ctx, const struct packet *packet,
			   const struct address *sender, const struct icmp_error *error)
{
	if (!packet || !sender || !error)
		return -1;
	return packet->family == 6 ? answer_ipv6(ctx, packet, sender, error)
				   : answer_ipv4(ctx, packet, sender, error);
}
