/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Translation of flows from pods to services, in two steps. First struct packet gets the real ends,
 * client and backend, for policy and events. The frame is rewritten only when it is forwarded, so
 * an ICMP error about a dropped packet quotes what the pod sent. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/emit/rewrite.h"
#include "lib/lookup/locate.h"
#include "lib/parse/fragment.h"
#include "maps/address.h"
#include "maps/conntrack.h"

/* DNAT the parsed tuple of a client's packet to `backend`, and save the frontend. */
static __always_inline void dnat_tuple(struct packet *packet, const struct ct_twin *backend,
				       __u32 role)
{
	packet->translation = role;
	packet->frontend = packet->destination;
	packet->frontend_port = packet->destination_port;
	packet->client_port = packet->source_port;
	packet->destination = backend->address;
	packet->destination_port = backend->port;
	packet->source_port = backend->client_port;
}

/* Restore the tuple that a client has sent, if dnat_tuple() has changed it. */
static __always_inline void undo_dnat_tuple(struct packet *packet)
{
	if (!(packet->translation & CT_SERVICE))
		return;
	packet->destination = packet->frontend;
	packet->destination_port = packet->frontend_port;
	packet->source_port = packet->client_port;
}

/* Save the frontend from a backend entry in the parsed tuple of a reply, for reverse NAT. */
static __always_inline void rev_nat_tuple(struct packet *packet, const struct ct_entry *entry)
{
	packet->translation = entry->role;
	packet->frontend = entry->twin.address;
	packet->frontend_port = entry->twin.port;
	packet->client_port = entry->twin.client_port;
	if (packet->translation & CT_HAIRPIN)
		packet->destination = packet->source;
}

/* Rewrite both ends of any frame; returns 0 or a verdict. A first fragment is recorded with its
 * original tuple, because the later fragments will arrive with that tuple. */
__noinline int translate_both_ends(struct __sk_buff *ctx, const struct packet *packet)
{
	const struct address *gateway;
	struct packet original;
	bool is_hairpin;

	if (!packet)
		return -DROP_INVALID_PACKET;
	gateway = gateway_for(packet->family);
	if (!gateway)
		return -DROP_INVALID_PACKET;
	is_hairpin = packet->translation & CT_HAIRPIN;
	original = *packet;
	if (packet->translation & CT_BACKEND) {
		if (is_hairpin)
			original.destination = *gateway;
		track_fragment(ctx, &original);
		return rewrite_service_end(ctx, &original, true, &packet->frontend,
					   packet->frontend_port)
			   ?: rewrite_service_end(ctx, &original, false, &packet->destination,
						  packet->client_port);
	}
	original.destination = packet->frontend;
	original.destination_port = packet->frontend_port;
	original.source_port = packet->client_port;
	track_fragment(ctx, &original);
	return rewrite_service_end(ctx, &original, false, &packet->destination,
				   packet->destination_port)
		   ?: rewrite_service_end(ctx, &original, true,
					  is_hairpin ? gateway : &packet->source,
					  packet->source_port);
}

/* Rewrite the frame of a packet whose tuple was translated; returns 0 or a verdict. */
static __always_inline int translate_frame(struct __sk_buff *ctx, const struct packet *packet)
{
	if (!can_rewrite_in_place(packet) || packet->translation & CT_MOVED)
		return translate_both_ends(ctx, packet);
	/* A rewrite in place reads the old values from the frame, and not from `packet`. */
	if (packet->translation & CT_BACKEND)
		return rewrite_end(ctx, packet, true, &packet->frontend, packet->frontend_port);
	return rewrite_end(ctx, packet, false, &packet->destination, packet->destination_port);
}
