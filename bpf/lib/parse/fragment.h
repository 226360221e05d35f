/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Fragments: the first one of a packet tells the ports of the others, which must come after it. */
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

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/lookup/locate.h"
#include "lib/parse/cursor.h"
#include "lib/parse/icmp.h"
#include "lib/parse/l4.h"
#include "maps/fragment.h"
#include "maps/metrics.h"

#define HAS_MORE_FRAGMENTS 1
#define FRAGMENT_START     0xfff8

/* Room of whoever sent a packet, by number. */
static __always_inline __u32 fragment_group_of(const struct packet *packet)
{
	__u32 kind = packet->tunnel ? SENDER_TUNNEL : SENDER_UNDERLAY;
	__u32 group = bucket_of(&packet->source);
	struct location sender = {};

	if (locate_local(&packet->source, &sender)) {
		group = sender.endpoint;
		kind = packet->hook == HOOK_TO_UPLINK ? SENDER_POD_AT_UPLINK : SENDER_POD;
	}
	return kind * FRAGMENT_ROOMS + group % FRAGMENT_ROOMS;
}

/* Slot of the packet that a room had at some turn; NULL can't be. */
static __always_inline struct fragment *fragment_at(__u32 group, __u32 sequence)
{
	__u32 index = group * FRAGMENT_SLOTS + sequence % FRAGMENT_SLOTS;

	return bpf_map_lookup_elem(&cilia_fragments, &index);
}

/* Length of a fragment's payload, by its IP header, which has been read. */
static __always_inline __u32 payload_bytes(struct __sk_buff *ctx, const struct packet *packet)
{
	bool is_ipv6 = packet->family == 6;
	__u32 header = packet->offset - ETH_HLEN;
	__be16 bytes = 0;

	bpf_skb_load_bytes(ctx,
			   ETH_HLEN + (is_ipv6 ? offsetof(struct ipv6hdr, payload_len)
					       : offsetof(struct iphdr, tot_len)),
			   &bytes, sizeof(bytes));
	return bpf_ntohs(bytes) + (is_ipv6 ? sizeof(struct ipv6hdr) : 0) - header;
}

/* Record the ports of a first fragment, in place of the oldest in its sender's room. */
__noinline int record_fragment(struct __sk_buff *ctx, const struct packet *packet)
{
	struct fragment *fragment;
	__u32 group, *count;

	if (!packet)
		return 0;
	group = fragment_group_of(packet);
	count = bpf_map_lookup_elem(&cilia_fragment_turns, &group);
	if (!count)
		return 0;
	fragment = fragment_at(group, __sync_fetch_and_add(count, 1));
	if (!fragment)
		return 0;
	fragment->source = packet->source;
	fragment->destination = packet->destination;
	fragment->id = packet->fragment_id;
	fragment->ifindex = ctx->ifindex;
	fragment->port[0] = packet->source_port;
	fragment->port[1] = packet->destination_port;
	fragment->bytes = payload_bytes(ctx, packet);
	fragment->protocol = packet->protocol;
	fragment->icmp_type = packet->icmp_type;
	return 0;
}

static __always_inline void track_fragment(struct __sk_buff *ctx, const struct packet *packet)
{
	if (packet->fragment == FRAGMENT_FIRST)
		record_fragment(ctx, packet);
}

static __always_inline bool is_part_of(const struct packet *packet, __u32 ifindex,
				       const struct fragment *first)
{
	return first->id == packet->fragment_id && first->ifindex == ifindex &&
	       first->protocol == packet->protocol &&
	       is_same_address(&first->source, &packet->source) &&
	       is_same_address(&first->destination, &packet->destination);
}

/* Fill in the ports of a fragment that came by a device, and whose payload begins `start` bytes
 * into the whole one's; returns 0 or a verdict. Global, so that the verifier looks at it once. */
__noinline int lookup_fragment(struct packet *packet, __u32 ifindex, __u32 start)
{
	const struct fragment *first;
	__u32 group, *count;

	if (!packet)
		return -DROP_FRAGMENT_UNKNOWN;
	group = fragment_group_of(packet);
	count = bpf_map_lookup_elem(&cilia_fragment_turns, &group);
	if (!count)
		return -DROP_FRAGMENT_UNKNOWN;
	for (__u32 age = 1; age <= FRAGMENT_SLOTS; age++) {
		first = fragment_at(group, *count - age);
		if (!first || !is_part_of(packet, ifindex, first))
			continue;
		if (start < first->bytes)
			return -DROP_INVALID_FRAGMENT;
		packet->source_port = first->port[0];
		packet->destination_port = first->port[1];
		packet->icmp_type = first->icmp_type;
		return 0;
	}
	return -DROP_FRAGMENT_UNKNOWN;
}

/* Length of the header at the cursor, which has been read as that of a first fragment. */
static __always_inline __u32 l4_header_bytes(struct __sk_buff *ctx, const struct packet *packet)
{
	__u8 words = 0;

	if (packet->protocol != IPPROTO_TCP)
		return has_ports(packet->protocol) || is_icmp(packet) ? L4_PORTS_BYTES : 0;
	bpf_skb_load_bytes(ctx, packet->offset + TCP_LENGTH_OFFSET, &words, sizeof(words));
	return (words >> 4) * 4;
}

/* Read a first fragment, which has its header whole (RFC 7112; RFC 1858, 3); an error that doesn't
 * fit into one packet is none. Returns 0 or a verdict. */
static __always_inline int parse_first(struct __sk_buff *ctx, struct packet *packet,
				       const struct cursor *cursor, __u32 bytes)
{
	bool is_quoted = packet->is_error;
	int verdict = parse_l4(ctx, packet, cursor, is_quoted);

	packet->fragment = FRAGMENT_FIRST;
	if (is_quoted)
		return verdict;
	if (packet->is_error)
		return -DROP_FRAGMENT;
	if (verdict == -DROP_INVALID_PACKET || l4_header_bytes(ctx, packet) > bytes)
		return -DROP_INVALID_FRAGMENT;
	return verdict;
}

/* Read a fragment, whose payload is what is between `offset` and `end` of the frame. `fragment`
 * says where that is in the whole one's, as IPv6 does: FRAGMENT_START, and HAS_MORE_FRAGMENTS. One
 * that isn't the last is a multiple of 8 bytes long, and none is empty or reaches across the
 * longest packet. Returns 0 or a verdict. */
static __noinline int parse_fragment(struct __sk_buff *ctx, struct packet *packet, __u32 offset,
				     __u32 end, __u32 fragment)
{
	__u32 bytes = end - offset, start = fragment & FRAGMENT_START;
	struct cursor cursor = {.offset = offset, .end = end};

	if (!tracks_fragments)
		return -DROP_FRAGMENT;
	if (!packet->is_error && (!bytes || (fragment & HAS_MORE_FRAGMENTS && bytes % 8) ||
				  start + bytes > MAX_PACKET_BYTES))
		return -DROP_INVALID_FRAGMENT;
	if (!start)
		return parse_first(ctx, packet, &cursor, bytes);
	packet->fragment = FRAGMENT_LATER;
	packet->offset = offset;
	if (packet->is_error) /* parse_quoted() finds its sender first */
		return 0;
	return lookup_fragment(packet, ctx->ifindex, start);
}
