/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* TC operations on the frames of external flows: tracking of TCP state, rewriting of addresses and
 * ports, and insertion and removal of the LB option. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/checksum.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/likely.h"
#include "lib/base/packet.h"
#include "lib/emit/rewrite.h"
#include "lib/emit/rewrite_in_place.h"
#include "lib/nodeport/flow.h"
#include "lib/nodeport/option.h"
#include "lib/nodeport/table.h"
#include "lib/parse/cursor.h"
#include "lib/parse/fragment.h"
#include "lib/parse/l4.h"
#include "maps/address.h"
#include "maps/external.h"
#include "maps/nat.h"

static __always_inline void set_frontend(struct packet *packet, const struct external_flow *flow)
{
	packet->frontend = flow->outer.local;
	packet->frontend_port = flow->outer.local_port;
}

/* Update the state of a flow with one of its packets, and record the frontend in `packet`. */
__noinline int track_external(struct packet *packet, struct external_flow *flow,
			      __u32 is_from_client)
{
	struct segment segment;

	if (!packet || !flow)
		return 0;
	set_frontend(packet, flow);
	if (packet->is_error)
		return 0;
	segment = (struct segment){bpf_ntohl(packet->sequence), bpf_ntohl(packet->acknowledged),
				   packet->tcp_flags};
	if (is_from_client)
		track_client_packet(flow, &segment);
	else
		track_backend_packet(flow, &segment);
	if (is_finishing(flow))
		release_external_load(flow);
	return 0;
}

/* Update the TCP or UDP checksum that an ICMP error quotes, if it is present, for a new address and
 * port of one end. Returns non-zero on failure. */
__noinline int update_quoted_checksum(struct __sk_buff *ctx, const struct packet *packet,
				      __u32 is_source, const struct address *address, __u32 port)
{
	__sum16 old = 0, check;
	__u32 offset;

	if (!packet || !address || !packet->quoted || packet->protocol == IPPROTO_SCTP)
		return 0;
	offset = checksum_offset(packet->protocol, packet->quoted);
	if (offset + sizeof(check) > packet->offset + payload_bytes(ctx, packet) ||
	    bpf_skb_load_bytes(ctx, offset, &old, sizeof(old)) || !old)
		return 0;
	check =
	    fold_long(sum_of(is_source ? &packet->source : &packet->destination, sizeof(*address)) +
		      (is_source ? packet->source_port : packet->destination_port));
	check = fold_long(sum_of(address, sizeof(*address)) + (__be16)port + check + (__u16)~old);
	return bpf_skb_store_bytes(ctx, offset, &check, sizeof(check), 0) ||
	       bpf_l4_csum_replace(ctx, packet->offset + ICMP_CHECKSUM_OFFSET, old, check,
				   sizeof(check));
}

/* Change the source or destination of the frame and of `packet`; returns 0 or a verdict. */
static __always_inline int set_end(struct __sk_buff *ctx, struct packet *packet, bool is_source,
				   const struct address *address, __be16 port)
{
	struct address *end = is_source ? &packet->source : &packet->destination;
	__be16 *end_port = is_source ? &packet->source_port : &packet->destination_port;
	int verdict = -DROP_INVALID_PACKET;

	if (*end_port == port && is_same_address(end, address))
		return 0;
	if (!packet->is_error || !update_quoted_checksum(ctx, packet, is_source, address, port))
		verdict = rewrite_service_end(ctx, packet, is_source, address, port);
	*end = *address;
	*end_port = port;
	return verdict;
}

/* Give the frame and `packet` the tuple `ends`; returns 0 or a verdict. The remote end becomes the
 * source if the packet `arrives`, and the destination otherwise. */
__noinline int set_ends(struct __sk_buff *ctx, struct packet *packet, const struct nat_key *ends,
			__u32 arrives)
{
	const struct address *source, *destination;
	__be16 source_port, destination_port;

	if (!packet || !ends)
		return -DROP_INVALID_PACKET;
	source = arrives ? &ends->remote : &ends->local;
	destination = arrives ? &ends->local : &ends->remote;
	source_port = arrives ? ends->remote_port : ends->local_port;
	destination_port = arrives ? ends->local_port : ends->remote_port;
	if (unlikely(!can_rewrite_in_place(packet)))
		return set_end(ctx, packet, true, source, source_port)
			   ?: set_end(ctx, packet, false, destination, destination_port);
	packet->source = *source;
	packet->destination = *destination;
	packet->source_port = source_port;
	packet->destination_port = destination_port;
	return packet->family == 6 ? rewrite_both_in_place(ctx, 6, packet)
				   : rewrite_both_in_place(ctx, 4, packet);
}

static __always_inline int load_ip_with_option(struct __sk_buff *ctx, union ip_with_option *header,
					       __u32 family)
{
	return bpf_skb_load_bytes(ctx, ETH_HLEN, header,
				  family == 6 ? sizeof(header->ipv6) : sizeof(header->ipv4));
}

__noinline int find_lb_option(struct __sk_buff *ctx, __u32 family)
{
	union ip_with_option header = {};

	return !load_ip_with_option(ctx, &header, family) && is_lb_option(&header, family);
}

/* Return true if a packet has an LB option. This also works if parsing failed after the IP
 * header. */
static __always_inline bool has_lb_option(struct __sk_buff *ctx, const struct packet *packet)
{
	return packet->family && packet->offset != ETH_HLEN + ip_bytes(packet->family) &&
	       find_lb_option(ctx, packet->family);
}

#define OPTION_RESIZE_FLAGS (BPF_F_ADJ_ROOM_FIXED_GSO | BPF_F_ADJ_ROOM_NO_CSUM_RESET)

/* Insert the LB option of a flow into a packet; returns 0 or a verdict. */
__noinline int add_lb_option(struct __sk_buff *ctx, __u32 family, const struct external_flow *flow)
{
	union ip_with_option header = {};

	if (ctx->len - ETH_HLEN + lb_option_bytes(family) > MAX_PACKET_BYTES)
		return -DROP_TOO_BIG;
	if (!flow ||
	    bpf_skb_adjust_room(ctx, lb_option_bytes(family), BPF_ADJ_ROOM_NET,
				OPTION_RESIZE_FLAGS) ||
	    load_ip_with_option(ctx, &header, family))
		return -DROP_INVALID_PACKET;
	if (family == 4 && header.ipv4.ip.ihl != sizeof(header.ipv4.ip) / 4)
		return -DROP_INVALID_EXTENSION;
	write_lb_option(&header, family, flow);
	return bpf_skb_store_bytes(ctx, ETH_HLEN, &header,
				   family == 6 ? sizeof(header.ipv6) : sizeof(header.ipv4),
				   BPF_F_RECOMPUTE_CSUM)
		   ? -DROP_INVALID_PACKET
		   : 0;
}

/* Remove the LB option from a packet, and copy its client and frontend into `outer`. Returns the
 * forwarding mode in the option, or 0 on failure. */
__noinline int remove_lb_option(struct __sk_buff *ctx, struct packet *packet, struct nat_key *outer)
{
	union ip_with_option header = {};
	__u32 family, way;

	if (!packet || !outer)
		return 0;
	family = packet->family;
	if (load_ip_with_option(ctx, &header, family))
		return 0;
	way = read_lb_option(&header, family, outer);
	if (bpf_skb_adjust_room(ctx, -lb_option_bytes(family), BPF_ADJ_ROOM_NET,
				OPTION_RESIZE_FLAGS) ||
	    bpf_skb_store_bytes(ctx, ETH_HLEN, &header, ip_bytes(family), BPF_F_RECOMPUTE_CSUM))
		return 0;
	packet->offset -= lb_option_bytes(family);
	return way;
}
