/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Ends of a packet that is to be decided: who they are, and whether they can be where it comes from
 * and leads to. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/conntrack.h"
#include "lib/decision.h"
#include "lib/drop_reasons.h"
#include "lib/encap.h"
#include "lib/locate.h"
#include "lib/precedent.h"

/* Locate the pod that sends: from its own addresses, and never to the tunnel's port, where nodes
 * would take it for one of them. */
static __always_inline int locate_sender(struct __sk_buff *ctx, const struct packet *packet,
					 struct location *source)
{
	if (!locate_local(&packet->source, source) || source->ifindex != ctx->ifindex)
		return -DROP_INVALID_SOURCE;
	if (!has_mac(ctx, source->mac))
		return -DROP_INVALID_MAC;
	if (is_to_tunnel(packet))
		return -DROP_ENCAP_PROHIBITED;
	return 0;
}

/* Locate a packet's source. Pods come to this host's stack and its uplinks neither by their own
 * link (they are redirected past it) nor, with an overlay, from another node; who has the address
 * of one there is not it. Returns 0 or a verdict. */
static __always_inline int locate_source(struct __sk_buff *ctx, const struct packet *packet,
					 struct location *source)
{
	if (packet->hook == HOOK_FROM_OVERLAY)
		return locate_remote(packet, source);
	if (packet->hook == HOOK_FROM_POD)
		return locate_sender(ctx, packet, source);
	locate(&packet->source, source);
	if (!source->identity)
		return source->is_barred ? -DROP_BARRED : -DROP_MARTIAN;
	if (source->is_unplaced)
		return -DROP_NO_REMOTE_NODE;
	return source->ifindex || source->tunnel ? -DROP_INVALID_SOURCE : 0;
}

static __always_inline int locate_destination(struct __sk_buff *ctx, const struct packet *packet,
					      struct location *destination)
{
	bool is_here;

	locate(&packet->destination, destination);
	if (destination->is_unplaced)
		return -DROP_NO_REMOTE_NODE;
	if (packet->hook == HOOK_TO_POD)
		return destination->ifindex == ctx->ifindex ? 0 : -DROP_NO_ENDPOINT;
	if (!destination->identity)
		return destination->is_barred ? -DROP_BARRED : -DROP_MARTIAN;
	is_here = destination->ifindex || destination->identity == IDENTITY_HOST;
	if (is_wrapping(packet) && !destination->ifindex &&
	    (is_here || is_remote_node(destination->identity)))
		return -DROP_ENCAP_PROHIBITED;
	if (packet->hook == HOOK_FROM_OVERLAY)
		return is_here ? 0 : -DROP_NO_ENDPOINT;
	return is_nowhere(destination) ? -DROP_NO_ENDPOINT : 0;
}

/* Locate both ends of a packet; returns 0 or a verdict. */
static __always_inline int locate_ends(struct __sk_buff *ctx, const struct packet *packet,
				       struct decision *decision)
{
	int verdict;

	decision->source.bucket = bucket_of(&packet->source);
	decision->destination.bucket = bucket_of(&packet->destination);
	decision->changes =
	    owner_changes(decision->source.bucket) + owner_changes(decision->destination.bucket);
	verdict = locate_source(ctx, packet, &decision->source);
	return verdict ? verdict : locate_destination(ctx, packet, &decision->destination);
}
