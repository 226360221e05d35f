/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Parser of the general path: it fills in struct packet from the headers of a frame. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/ip.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/router.h"
#include "lib/parse/cursor.h"
#include "lib/parse/fragment.h"
#include "lib/parse/icmp.h"
#include "lib/parse/ipv4.h"
#include "lib/parse/ipv6.h"
#include "lib/parse/l4.h"
#include "maps/address.h"
#include "maps/metrics.h"

/* Maximum length of the parsed headers of an IPv4 frame: Ethernet, IPv4 with options, and TCP. */
#define HEADERS_BYTES     (ETH_HLEN + 60 + TCP_HEADER_BYTES)
#define MIN_HEADERS_BYTES (ETH_HLEN + sizeof(struct iphdr) + TCP_HEADER_BYTES)

/* Fields of an ICMP error's outer headers. They are saved because parsing the quoted packet
 * overwrites them in struct packet. */
struct error_header {
	struct address source;
	struct address destination;
	__u16 offset;
	__u8 protocol;
	__u8 icmp_type;
};

/* Return true if a router pod sends with its own address. */
__noinline bool is_router_itself(struct __sk_buff *ctx, const struct address *source)
{
	const struct address *own =
	    source ? router_address(ctx->ifindex, is_ipv4(source) ? 4 : 6) : NULL;

	return own && is_same_address(own, source);
}

/* Return true if an ICMP error is addressed to the sender of the packet that it quotes. An error
 * from a pod must also quote a packet that was sent to that pod, unless the pod is a router. The
 * quoted flow's entry then shows whether it leads to that router. */
static __always_inline bool is_error_for_sender(struct __sk_buff *ctx, const struct packet *quoted,
						const struct error_header *error)
{
	if (!is_same_address(&quoted->source, &error->destination))
		return false;
	return quoted->hook != HOOK_FROM_POD ||
	       is_same_address(&quoted->destination, &error->source) ||
	       is_router_itself(ctx, &error->source);
}

/* Give an ICMP error the tuple of a reply to the quoted packet, so that it matches that flow. On
 * entry, `packet` describes the quoted packet. */
static __always_inline void use_quoted_tuple(struct packet *packet,
					     const struct error_header *error)
{
	__be16 port = packet->source_port;

	packet->source = packet->destination;
	packet->destination = error->destination;
	packet->source_port = packet->destination_port;
	packet->destination_port = port;
	packet->quoted = packet->fragment == FRAGMENT_LATER ? 0 : packet->offset;
	packet->offset = error->offset;
	packet->icmp_type = error->icmp_type;
	packet->fragment = FRAGMENT_NONE;
}

/* Return the device on which a quoted fragment was recorded: the device of the local pod that sent
 * it, or else the current device. */
static __noinline __u32 quoted_ifindex(struct __sk_buff *ctx, const struct packet *packet)
{
	struct location sender = {};

	return locate_local(&packet->source, &sender) ? sender.ifindex : ctx->ifindex;
}

/* Parse the packet that an ICMP error quotes at `offset`; returns 0 or a verdict. It is parsed like
 * any other packet, except that it may be truncated. On failure the error's own addresses, protocol
 * and type are restored, because the error is the packet that is dropped. */
__noinline int parse_quoted(struct __sk_buff *ctx, struct packet *packet, __u32 offset, __u32 end)
{
	struct cursor cursor = {.offset = offset, .end = end};
	__u32 headers = offset + sizeof(struct iphdr) + L4_PORTS_BYTES;
	struct error_header error;
	int verdict;

	if (!packet || offset > MAX_L4_OFFSET)
		return -DROP_INVALID_PACKET;
	error = (struct error_header){
	    .source = packet->source,
	    .destination = packet->destination,
	    .offset = packet->offset,
	    .protocol = packet->protocol,
	    .icmp_type = packet->icmp_type,
	};
	pull(ctx, headers, headers);
	verdict = packet->family == 6 ? parse_ipv6(ctx, packet, &cursor, true)
				      : parse_ipv4(ctx, packet, &cursor, true);
	if (!verdict && !is_error_for_sender(ctx, packet, &error))
		verdict = -DROP_CT_INVALID;
	if (!verdict && packet->fragment == FRAGMENT_LATER)
		verdict = lookup_fragment(packet, quoted_ifindex(ctx, packet), MAX_PACKET_BYTES);
	if (!verdict) {
		use_quoted_tuple(packet, &error);
		return 0;
	}
	packet->source = error.source;
	packet->destination = error.destination;
	packet->protocol = error.protocol;
	packet->icmp_type = error.icmp_type;
	return verdict;
}

/* Parse the headers of a frame; returns 0 or a verdict. On entry, `packet` must be zero except for
 * its hook and the fields that parse_tunnel() sets.
 *
 * This function is global so that the verifier checks the code after the call once, instead of once
 * for each kind of packet. */
__noinline int parse(struct __sk_buff *ctx, struct packet *packet)
{
	struct cursor cursor = {.end = FRAME_END};
	const struct ethhdr *ethernet;
	int verdict;

	if (!packet)
		return -DROP_INVALID_PACKET;
	pull(ctx, MIN_HEADERS_BYTES, HEADERS_BYTES);
	ethernet = header_at(ctx, &cursor, sizeof(*ethernet));
	if (!ethernet)
		return -DROP_UNKNOWN_L3;
	cursor.offset += sizeof(*ethernet);
	if (ethernet->h_proto == bpf_htons(ETH_P_IP))
		verdict = parse_ipv4(ctx, packet, &cursor, false);
	else if (ethernet->h_proto == bpf_htons(ETH_P_IPV6))
		verdict = parse_ipv6(ctx, packet, &cursor, false);
	else
		return -DROP_UNKNOWN_L3;
	if (verdict || !packet->is_error)
		return verdict;
	return parse_quoted(ctx, packet, packet->offset + sizeof(struct icmp_echo), cursor.end);
}
