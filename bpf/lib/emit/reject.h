/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Rejection: a packet is rewritten into the response of a closed port. That is a RST for TCP
 * (RFC 9293, 3.10.7.1) and an ICMP "port unreachable" for UDP (RFC 1122, 4.1.3.1). */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/checksum.h"
#include "lib/base/packet.h"
#include "lib/emit/icmp_error.h"
#include "lib/emit/pmtu.h"
#include "lib/parse/cursor.h"
#include "lib/parse/fragment.h"
#include "lib/parse/icmp.h"
#include "lib/parse/l4.h"
#include "maps/address.h"
#include "maps/conntrack.h"

#define ICMP_PORT_UNREACH  3
#define ICMP6_PORT_UNREACH 4

struct tcp_header {
	__be16 source_port;
	__be16 destination_port;
	__be32 sequence;
	__be32 acknowledged;
	__u8 length; /* header length in 32-bit words, in the upper 4 bits */
	__u8 flags;
	__be16 window;
	__be16 checksum;
	__be16 urgent;
};

/* Build the TCP header of the RST that replies to a segment; returns non-zero on failure. */
static __always_inline int make_reset(struct __sk_buff *ctx, const struct packet *packet,
				      struct tcp_header *tcp)
{
	__u32 next = payload_bytes(ctx, packet);

	if (bpf_skb_load_bytes(ctx, packet->offset, tcp, sizeof(*tcp)))
		return -1;
	next += bpf_ntohl(tcp->sequence) - (tcp->length >> 4) * 4;
	next += !!(tcp->flags & TCP_SYN) + !!(tcp->flags & TCP_FIN);
	*tcp = (struct tcp_header){
	    .source_port = packet->destination_port,
	    .destination_port = packet->source_port,
	    .length = sizeof(*tcp) / 4 << 4,
	    .flags = TCP_RST,
	};
	if (packet->tcp_flags & TCP_ACK) {
		tcp->sequence = packet->acknowledged;
	} else {
		tcp->acknowledged = bpf_htonl(next);
		tcp->flags |= TCP_ACK;
	}
	return 0;
}

/* Write the IP header of a reply with `bytes` of payload, at least 20; returns non-zero on failure.
 */
static __noinline int write_reply_ip(struct __sk_buff *ctx, const struct packet *packet,
				     __u32 bytes)
{
	/* An IPv4 header and that payload are at least as long as an IPv6 header. */
	void *frame = frame_bytes(ctx, ETH_HLEN + sizeof(struct ipv6hdr));
	struct ipv6hdr *ipv6 = frame + ETH_HLEN;
	struct iphdr *ip = frame + ETH_HLEN;

	if (!frame)
		return -1;
	if (packet->family == 6) {
		*ipv6 = (struct ipv6hdr){
		    .version = 6,
		    .payload_len = bpf_htons(bytes),
		    .nexthdr = packet->protocol,
		    .hop_limit = ERROR_HOPS,
		};
		*(struct address *)&ipv6->saddr = packet->destination;
		*(struct address *)&ipv6->daddr = packet->source;
		return 0;
	}
	*ip = (struct iphdr){
	    .version = 4,
	    .ihl = sizeof(*ip) / 4,
	    .tot_len = bpf_htons(sizeof(*ip) + bytes),
	    .frag_off = bpf_htons(IP_DONT_FRAGMENT),
	    .ttl = ERROR_HOPS,
	    .protocol = packet->protocol,
	    .saddr = ipv4_of(&packet->destination),
	    .daddr = ipv4_of(&packet->source),
	};
	ip->check = checksum(ip, sizeof(*ip));
	return 0;
}

/* Rewrite a TCP segment into a reply with the header `tcp`; returns non-zero on failure. The sums
 * of the pseudo-header and of the TCP header go through separate helper calls, because only the
 * kernel knows whether checksum offload will add the second sum later. */
static __always_inline int write_reply(struct __sk_buff *ctx, const struct packet *packet,
				       struct tcp_header *tcp)
{
	__u32 l4 = ETH_HLEN + (packet->family == 6 ? sizeof(struct ipv6hdr) : sizeof(struct iphdr));
	__s32 options = packet->offset - l4;
	__s64 sum;

	if (bpf_skb_change_tail(ctx, packet->offset + sizeof(*tcp), 0))
		return -1;
	if (options && bpf_skb_adjust_room(ctx, -options, BPF_ADJ_ROOM_NET, 0))
		return -1;
	if (bpf_skb_store_bytes(ctx, l4, tcp, sizeof(*tcp), 0) ||
	    write_reply_ip(ctx, packet, sizeof(*tcp)))
		return -1;
	/* `source` and `destination` are adjacent in struct packet. The prefix of an IPv4-mapped
	 * address does not change a one's complement sum. */
	sum = bpf_csum_diff(NULL, 0, (void *)&packet->source, 2 * sizeof(struct address),
			    bpf_htons(IPPROTO_TCP + TCP_HEADER_BYTES));
	if (bpf_l4_csum_replace(ctx, l4 + TCP_CHECKSUM_OFFSET, 0, sum, BPF_F_PSEUDO_HDR))
		return -1;
	sum = bpf_csum_diff(NULL, 0, (void *)tcp, sizeof(*tcp), 0);
	return bpf_l4_csum_replace(ctx, l4 + TCP_CHECKSUM_OFFSET, 0, sum, 0);
}

/* Rewrite a segment of a connection that must end into a keepalive probe (RFC 9293, 3.8.4);
 * returns non-zero on failure. Its data is lost. The receiver acknowledges the probe and gets a RST
 * for that, so a client that only waits for data does not hang. */
__noinline int write_probe(struct __sk_buff *ctx, struct packet *packet)
{
	struct tcp_header tcp = {.length = sizeof(tcp) / 4 << 4, .flags = TCP_ACK};
	int error;

	if (!packet || packet->is_error || packet->fragment)
		return -1;
	tcp.source_port = packet->source_port;
	tcp.destination_port = packet->destination_port;
	tcp.acknowledged = packet->acknowledged;
	if (packet->tcp_flags & TCP_RST) {
		tcp.flags = packet->tcp_flags;
		tcp.sequence = packet->sequence;
	} else {
		tcp.sequence = bpf_htonl(bpf_ntohl(packet->sequence) - 1);
	}
	swap_ends(packet);
	error = write_reply(ctx, packet, &tcp);
	swap_ends(packet);
	packet->offset =
	    ETH_HLEN + (packet->family == 6 ? sizeof(struct ipv6hdr) : sizeof(struct iphdr));
	return error;
}

/* Swap the MAC addresses of a frame; returns false if its destination is multicast or broadcast. */
static __always_inline bool swap_macs(struct __sk_buff *ctx)
{
	struct ethhdr *ethernet = frame_bytes(ctx, sizeof(*ethernet));
	__u8 sender[ETH_ALEN];

	if (!ethernet || ethernet->h_dest[0] & 1)
		return false;
	__builtin_memcpy(sender, ethernet->h_source, ETH_ALEN);
	__builtin_memcpy(ethernet->h_source, ethernet->h_dest, ETH_ALEN);
	__builtin_memcpy(ethernet->h_dest, sender, ETH_ALEN);
	return true;
}

/* Rewrite a packet with ports into a RST or a "port unreachable" error from its destination. The
 * packet must be untranslated, and already counted as dropped. Returns true if the frame now has a
 * response, which the caller sends back. */
__noinline int reject(struct __sk_buff *ctx, const struct packet *packet)
{
	struct icmp_error error = {.type = ICMP_DEST_UNREACH, .code = ICMP_PORT_UNREACH};
	struct tcp_header tcp;

	if (!packet || packet->is_error || packet->tcp_flags & TCP_RST ||
	    packet->fragment == FRAGMENT_LATER || is_martian(&packet->source) || !swap_macs(ctx))
		return false;
	if (packet->protocol == IPPROTO_TCP)
		return !make_reset(ctx, packet, &tcp) && !write_reply(ctx, packet, &tcp);
	if (packet->family == 6)
		error = (struct icmp_error){.type = ICMP6_DEST_UNREACH, .code = ICMP6_PORT_UNREACH};
	return !write_error(ctx, packet, &packet->destination, &error);
}
