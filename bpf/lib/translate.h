/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Translation of pods' flows to services, in two steps. First struct packet gets the true ends,
 * client and backend, for policy and reports. The frame follows when it is forwarded: so an answer
 * to one that isn't quotes what the pod sent. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/decision.h"
#include "lib/fragment.h"
#include "lib/locate.h"
#include "lib/packet.h"
#include "lib/rewrite.h"
#include "lib/rewrite_plain.h"
#include "maps/conntrack.h"

/* Take a client's packet for one to the backend that its front has. */
static __always_inline void aim_at_backend(struct packet *packet, const struct ct_twin *twin,
					   __u32 role)
{
	packet->translation = role;
	packet->frontend = packet->destination;
	packet->frontend_port = packet->destination_port;
	packet->client_port = packet->source_port;
	packet->destination = twin->address;
	packet->destination_port = twin->port;
	packet->source_port = twin->client_port;
}

/* Take a backend's packet for an answer of the frontend that its flow has. */
static __always_inline void aim_at_client(struct packet *packet, const struct ct_entry *back)
{
	packet->translation = back->role;
	packet->frontend = back->twin.address;
	packet->frontend_port = back->twin.port;
	packet->client_port = back->twin.client_port;
	if (packet->translation & CT_HAIRPIN)
		packet->destination = packet->source;
}

/* Rewrite one end of the frame that the room describes; returns 0 or a verdict. */
static __always_inline int rewrite_end(struct __sk_buff *ctx, struct scratch *room, bool is_source,
				       const struct address *address, __be16 port)
{
	const struct packet *frame = &room->frame;
	struct rewrite *end = &room->end;

	end->from = is_source ? frame->source : frame->destination;
	end->to = *address;
	end->port_from = is_source ? frame->source_port : frame->destination_port;
	end->port_to = port;
	end->is_source = is_source;
	end->is_ipv6 = frame->family == 6;
	end->protocol = frame->protocol;
	return rewrite(ctx, frame, end);
}

/* Translate both ends of a frame of any kind, and track it as it came if it is a fragment; returns
 * 0 or a verdict. */
static __always_inline int translate_any(struct __sk_buff *ctx, const struct packet *packet)
{
	const struct address *gateway = gateway_for(packet->family);
	bool is_hairpin = packet->translation & CT_HAIRPIN;
	struct scratch *room = scratch();
	struct packet *frame;

	if (!room || !gateway)
		return -DROP_INVALID_PACKET;
	frame = &room->frame;
	*frame = *packet;
	if (packet->translation & CT_BACK) {
		if (is_hairpin)
			frame->destination = *gateway;
		track_fragment(ctx, frame);
		return rewrite_end(ctx, room, true, &packet->frontend, packet->frontend_port)
			   ?: rewrite_end(ctx, room, false, &packet->destination,
					  packet->client_port);
	}
	frame->destination = packet->frontend;
	frame->destination_port = packet->frontend_port;
	frame->source_port = packet->client_port;
	track_fragment(ctx, frame);
	return rewrite_end(ctx, room, false, &packet->destination, packet->destination_port)
		   ?: rewrite_end(ctx, room, true, is_hairpin ? gateway : &packet->source,
				  packet->source_port);
}

/* Translate the frame of a packet that was aimed; returns 0 or a verdict. Global, so that the
 * verifier looks at it once. */
__noinline int translate_frame(struct __sk_buff *ctx, const struct packet *packet)
{
	if (!packet)
		return -DROP_INVALID_PACKET;
	if (!packet->is_error && !packet->fragment && !(packet->translation & CT_MOVED)) {
		bool is_reply = packet->translation & CT_BACK;
		const struct address *address = is_reply ? &packet->frontend : &packet->destination;
		__be16 port = is_reply ? packet->frontend_port : packet->destination_port;

		if (packet->offset == ETH_HLEN + sizeof(struct iphdr))
			return rewrite_plain(ctx, 4, is_reply, address, port);
		if (packet->family == 6 && packet->offset == ETH_HLEN + sizeof(struct ipv6hdr))
			return rewrite_plain(ctx, 6, is_reply, address, port);
	}
	return translate_any(ctx, packet);
}
