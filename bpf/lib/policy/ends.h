/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Location of the two ends of a packet, with the anti-spoofing checks of each hook. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/ct/egress.h"
#include "lib/ct/entry.h"
#include "lib/ct/host_nat.h"
#include "lib/lb/frontend.h"
#include "lib/lookup/encrypted.h"
#include "lib/lookup/locate.h"
#include "lib/parse/cursor.h"
#include "lib/parse/tunnel.h"
#include "lib/policy/pod_to_node.h"
#include "lib/policy/routers.h"
#include "maps/address.h"
#include "maps/encrypted.h"
#include "maps/identity.h"
#include "maps/metrics.h"

/* Read the change counter of an address. This must happen before the address is located: a change
 * in between then makes the flow stale at its next packet. */
static __always_inline void begin_locating(const struct address *address, struct location *location)
{
	location->bucket = bucket_of(address);
	location->changes = address_changes(location->bucket);
}

/* Locate the local pod that sent a packet; returns 0 or a verdict. A pod may use only its own
 * MAC address and, unless it is a router, its own IP addresses. */
static __always_inline int locate_local_source(struct __sk_buff *ctx, const struct packet *packet,
					       struct location *source)
{
	if (locate_local(&packet->source, source)
		? source->ifindex != ctx->ifindex
		: !locate_at_local_router(&packet->source, ctx->ifindex, source))
		return -DROP_INVALID_SOURCE;
	return has_mac(ctx, source->mac) ? 0 : -DROP_INVALID_MAC;
}

/* Locate a source that came from the host's stack or an uplink; returns 0 or a verdict. Packets of
 * local pods, and of remote pods under an overlay, never arrive there, so their addresses are
 * forged. The same is true of the node's own addresses at an uplink. The exception is a pod's
 * packet that this node has translated; see is_behind_host() and is_translated_by_node(). */
static __always_inline int locate_other_source(struct __sk_buff *ctx, const struct packet *packet,
					       struct location *source)
{
	locate(&packet->source, source);
	if (!source->identity)
		return source->is_blocked ? -DROP_BARRED : -DROP_MARTIAN;
	if (source->has_no_node)
		return -DROP_NO_REMOTE_NODE;
	if (source->identity == IDENTITY_HOST && packet->hook == HOOK_FROM_UPLINK &&
	    ctx->ifindex != LOOPBACK_IFINDEX)
		return -DROP_OWN_SOURCE;
	if (source->ifindex && packet->hook == HOOK_TO_POD && is_forwarded_for_pod(ctx, packet))
		source->ifindex = 0;
	if (is_translated_by_node(ctx, packet, source))
		source->tunnel = 0;
	return source->ifindex || (source->tunnel && !is_switching_path()) ? -DROP_INVALID_SOURCE
									   : 0;
}

/* Locate a tunnelled packet's source again if its node does not own it, as locate_remote() has
 * found with `verdict`. Returns true if a router sent the packet to a local pod. */
static __always_inline bool is_from_remote_router(struct __sk_buff *ctx,
						  const struct packet *packet,
						  struct location *source, int verdict)
{
	return verdict == -DROP_UNKNOWN_SENDER && has_router_mark(ctx) &&
	       is_local(&packet->destination) &&
	       locate_at_remote_router(&packet->source, packet->tunnel, packet->identity, source);
}

/* Locate and check the source of a packet; returns 0 or a verdict. `source` must be all zero, or
 * the result of an earlier call for the same packet.
 *
 * A pod may not send to the VXLAN port, because nodes trust packets on that port. That is checked
 * on every call, because DNAT may have changed the port. */
__noinline int locate_source(struct __sk_buff *ctx, const struct packet *packet,
			     struct location *source)
{
	int verdict;

	if (!packet || !source)
		return -DROP_INVALID_SOURCE;
	if (!source->is_located) {
		begin_locating(&packet->source, source);
		if (packet->hook == HOOK_FROM_POD)
			verdict = locate_local_source(ctx, packet, source);
		else if (packet->hook == HOOK_FROM_OVERLAY && !is_egress_reply(packet))
			verdict = locate_remote(packet, source);
		else
			verdict = locate_other_source(ctx, packet, source);
		if (verdict && !is_from_remote_router(ctx, packet, source, verdict))
			return verdict;
		source->is_located = true;
	}
	return packet->hook == HOOK_FROM_POD && is_to_tunnel(packet) ? -DROP_ENCAP_PROHIBITED : 0;
}

/* Locate the destination of a packet. `destination` must be all zero. */
__noinline int locate_destination(const struct packet *packet, struct location *destination)
{
	if (!packet || !destination)
		return 0;
	begin_locating(&packet->destination, destination);
	locate(&packet->destination, destination);
	destination->is_located = true;
	return 0;
}

/* Check that a packet can go from its hook to its located destination; returns 0 or a verdict. */
static __always_inline int check_destination(struct __sk_buff *ctx, const struct packet *packet,
					     const struct location *destination)
{
	bool is_here = destination->ifindex || destination->identity == IDENTITY_HOST;

	if (destination->has_no_node)
		return -DROP_NO_REMOTE_NODE;
	if (packet->hook == HOOK_TO_POD)
		return destination->ifindex == ctx->ifindex ? 0 : -DROP_NO_ENDPOINT;
	if (!destination->identity)
		return destination->is_blocked ? -DROP_BARRED : -DROP_MARTIAN;
	if (is_ip_tunnel(packet) && !destination->ifindex &&
	    (is_here || is_remote_node(destination->identity)))
		return -DROP_ENCAP_PROHIBITED;
	if (packet->hook == HOOK_FROM_POD && !packet->is_known && !packet->translation &&
	    is_external_identity(destination->identity) && is_service_address(&packet->destination))
		return -DROP_NO_FRONTEND;
	/* A NAT mapping outlives its pod. The stack would route its replies out again.
	 */
	if (packet->hook == HOOK_FROM_OVERLAY || packet->hook == HOOK_FROM_UPLINK)
		return is_here ? 0 : -DROP_NO_ENDPOINT;
	if (is_strict && is_external_identity(destination->identity) &&
	    encrypted_kind_of(&packet->destination) == ENCRYPTED_PODS)
		return -DROP_UNENCRYPTED; /* a pod of an unknown node, or an unused address */
	return is_unroutable_pod(destination) ? -DROP_NO_ENDPOINT : 0;
}
