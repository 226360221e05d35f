/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Path MTU discovery (RFC 1191, RFC 4443). A pod gets an ICMP error if its packet does not fit into
 * the tunnel or its route. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <stddef.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/packet.h"
#include "lib/emit/icmp_error.h"
#include "lib/lookup/locate.h"
#include "lib/parse/cursor.h"
#include "lib/parse/icmp.h"
#include "lib/parse/l4.h"

#define IP_DONT_FRAGMENT   0x4000
#define ICMP_FRAGMENTATION 4
#define GSO_BY_FRAGS       0xffff

/* Return the length of a packet on the wire, without the Ethernet header. For a GSO packet, this is
 * the length of its longest segment. `offset` is that of the L4 header. */
static __always_inline __u32 wire_bytes_at(struct __sk_buff *ctx, __u32 offset, __u32 protocol)
{
	__u32 header = offset - ETH_HLEN;
	__u8 tcp_words = 0;

	if (!ctx->gso_size)
		return ctx->len - ETH_HLEN;
	if (protocol != IPPROTO_TCP)
		return header + L4_PORTS_BYTES + ctx->gso_size;
	bpf_skb_load_bytes(ctx, offset + TCP_LENGTH_OFFSET, &tcp_words, sizeof(tcp_words));
	return header + (tcp_words >> 4) * 4 + ctx->gso_size;
}

/* The segments of an SCTP GSO packet have their own lengths, which a program cannot read. They are
 * taken to fit, because their sender has cut them for its own MTU. */
static __always_inline __u32 wire_bytes(struct __sk_buff *ctx, const struct packet *packet)
{
	if (packet->protocol == IPPROTO_SCTP && ctx->gso_size == GSO_BY_FRAGS)
		return packet->offset - ETH_HLEN + L4_PORTS_BYTES;
	return wire_bytes_at(ctx, packet->offset, packet->protocol);
}

static __always_inline bool may_fragment(struct __sk_buff *ctx, const struct packet *packet)
{
	__be16 flags = 0;

	if (packet->family == 6)
		return false;
	bpf_skb_load_bytes(ctx, ETH_HLEN + offsetof(struct iphdr, frag_off), &flags, sizeof(flags));
	return !(flags & bpf_htons(IP_DONT_FRAGMENT));
}

/* Return true if a packet exceeds the tunnel's MTU even after segmentation, and must not be
 * fragmented. An IPv4 packet without DF passes, because the tunnel fragments it. */
static __always_inline bool is_over_mtu(struct __sk_buff *ctx, const struct packet *packet)
{
	return wire_bytes(ctx, packet) > overlay_mtu && !may_fragment(ctx, packet);
}

static __always_inline bool is_too_big(struct __sk_buff *ctx, const struct packet *packet)
{
	return overlay_mtu && ctx->len > overlay_mtu + ETH_HLEN && is_over_mtu(ctx, packet);
}

static __always_inline void swap_to_sender(struct ethhdr *ethernet)
{
	__builtin_memcpy(ethernet->h_dest, ethernet->h_source, ETH_ALEN);
	write_gateway_mac(ethernet->h_source);
}

static __always_inline struct icmp_error too_big_error(const struct packet *packet, __u32 mtu)
{
	if (packet->family == 6)
		return (struct icmp_error){ICMP6_PACKET_TOO_BIG, 0, 0, bpf_htonl(mtu)};
	return (struct icmp_error){ICMP_DEST_UNREACH, ICMP_FRAGMENTATION, 0, bpf_htonl(mtu)};
}

/* Rewrite a pod's packet into a "packet too big" error, and send that back to the pod; returns a TC
 * action. The caller has already counted the packet as dropped. */
static __always_inline int send_too_big(struct __sk_buff *ctx, const struct packet *packet,
					__u32 mtu)
{
	struct icmp_error error = too_big_error(packet, mtu);
	struct ethhdr *ethernet = frame_bytes(ctx, sizeof(*ethernet));

	if (!ethernet)
		return TC_ACT_SHOT;
	swap_to_sender(ethernet);
	if (write_error(ctx, packet, gateway_for(packet->family), &error))
		return TC_ACT_SHOT;
	return bpf_redirect_peer(ctx->ifindex, 0);
}
