/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Flows from pods to the addresses of other nodes.
 *
 * If that node's pods are behind the tunnel, such a flow uses the tunnel too. If it were
 * masqueraded, the receiver could not tell the pod from its node. Only nodes without
 * IPCACHE_KEEPS_PODS get masqueraded flows: those of other clusters, of Cilium and of release 0.4.
 * With `has_host_firewall`, no node does. A known connection keeps its path, because it cannot
 * change its source address.
 *
 * The other node may translate the flow to one of its own pods, by a HostPort or by the host's NAT
 * rules. Replies must pass that translation again, so the client counts as routed there. This half
 * does not depend on the flag, because nodes learn it one after the other. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/ct/next_hop.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/router.h"
#include "lib/parse/l4.h"
#include "lib/policy/decision.h"
#include "maps/conntrack.h"
#include "maps/identity.h"
#include "maps/ipcache.h"
#include "maps/metrics.h"

/* Return true if pods reach an address of another node with their own addresses. */
__noinline bool accepts_pod_addresses(const struct address *node)
{
	struct ipcache_info known = {};

	if (node && !has_host_firewall)
		lookup_tunnel_node(node, &known);
	return has_host_firewall || known.flags & IPCACHE_KEEPS_PODS;
}

/* Return true if a new flow must reach another node with the address of its pod. The health
 * endpoint has no ID and is exempt, because its probes test masquerading. So is a source behind a
 * router, which a node accepts from the tunnel only for its pods. */
static __always_inline bool must_keep_identity(const struct packet *packet,
					       const struct decision *decision)
{
	return is_remote_node(decision->destination.identity) && decision->source.endpoint &&
	       !is_behind_router(&decision->source) && accepts_pod_addresses(&packet->destination);
}

/* Return true if a known flow may change to the tunnel: it begins again, or it is not TCP and began
 * while its destination was no node, as during the replacement of a node. */
static __always_inline bool may_change_source(const struct packet *packet,
					      const struct ct_entry *old)
{
	if (packet->protocol == IPPROTO_TCP)
		return is_syn(packet);
	return is_external_identity(identity_of(old, !old->initiator));
}

/* Return true if a TCP connection used the tunnel to a node that has since been deleted. On another
 * path it would be reset, and the data that it sends again would not be encrypted. */
static __always_inline bool has_lost_node(const struct packet *packet, const struct ct_entry *old,
					  __u32 from, const struct location *destination)
{
	return packet->protocol == IPPROTO_TCP && !is_syn(packet) && !destination->tunnel &&
	       is_external_identity(destination->identity) &&
	       is_remote_node(identity_of(old, !from)) &&
	       next_hop_of(from ? &old->side[1] : &old->side[0]).tunnel;
}

/* Return the tunnel endpoint for an address of another node, or 0 if its pods are routed. */
__noinline __be32 tunnel_to_node(const struct address *address)
{
	struct ipcache_info known;
	__be32 node;

	if (!address)
		return 0;
	node = lookup_tunnel_node(address, &known);
	return is_remote_node(known.identity) && is_tunnelled(node, known.flags) ? node : 0;
}

/* Return true if a remote pod's packet came through the tunnel for an address of this node, and was
 * translated to a local pod. from_overlay has checked its source. */
static __always_inline bool is_translated_by_node(struct __sk_buff *ctx,
						  const struct packet *packet,
						  const struct location *source)
{
	if (packet->hook == HOOK_TO_POD)
		return overlay_ifindex && ctx->ingress_ifindex == overlay_ifindex &&
		       is_pod(source->identity);
	return packet->hook == HOOK_FROM_UPLINK && packet->tunnel && is_allocated(packet->identity);
}
