/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Location of the addresses behind router pods (lib/lookup/router.h).
 *
 * A router cannot use the address of a pod, a node or a Service, and cannot send into a flow that
 * it is not part of. Replies follow the conntrack entry back to the router, so they need no route.
 */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/ct/key.h"
#include "lib/ct/next_hop.h"
#include "lib/ct/proxied.h"
#include "lib/lb/frontend.h"
#include "lib/lookup/cluster.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/router.h"
#include "lib/parse/cursor.h"
#include "lib/parse/l4.h"
#include "maps/conntrack.h"
#include "maps/metrics.h"

/* Return true if an address belongs to no pod, address block, node or Service. */
__noinline bool is_foreign_address(const struct address *address)
{
	struct location location = {};
	struct ipcache_info known;

	if (!address)
		return false;
	locate(address, &location);
	return is_external_identity(location.identity) && !location.has_no_node &&
	       !lookup_tunnel_node(address, &known) && !is_service_address(address);
}

/* Mark a location as behind a router. A flow's generation does not cover the router's permission,
 * so it gets an offset that revalidate() lacks. Any change then evaluates the flow again. */
static __always_inline void put_behind_router(struct location *end)
{
	end->flags |= LOCATION_ROUTER;
	end->changes += 1 << 30;
}

/* Locate an address at the router pod of a local device; returns false if the device has no router,
 * or if a router may not use the address. */
__noinline bool locate_at_local_router(const struct address *address, __u32 ifindex,
				       struct location *end)
{
	const struct address *own =
	    address ? router_address(ifindex, is_ipv4(address) ? 4 : 6) : NULL;

	if (!own || !end || !is_foreign_address(address) || !locate_local(own, end) ||
	    end->ifindex != ifindex)
		return false;
	put_behind_router(end);
	return true;
}

/* Locate an address at a router pod with `identity` on another node; returns false unless both
 * belong to this cluster, and a router may use the address. */
__noinline bool locate_at_remote_router(const struct address *address, __be32 node, __u32 identity,
					struct location *end)
{
	struct ipcache_info known;
	struct address sender;

	if (!end || !is_allocated(identity) || !is_same_cluster(identity, IDENTITY_POD) ||
	    !is_foreign_address(address))
		return false;
	map_ipv4(&sender, node);
	node = lookup_tunnel_node(&sender, &known);
	if (!is_remote_node(known.identity) || known.flags & IPCACHE_FOREIGN ||
	    !is_tunnelled(node, known.flags))
		return false;
	end->identity = identity;
	end->tunnel = node;
	end->owner = 0;
	put_behind_router(end);
	return true;
}

/* Return true if another node has marked a tunnelled packet as a router's. */
__noinline bool has_router_mark(struct __sk_buff *ctx)
{
	__u8 mac[ETH_ALEN] __attribute__((aligned(4)));

	write_router_mac(mac);
	return has_mac(ctx, mac);
}

/* Move a destination that was located in the world to a router, if the flow's entry has it there,
 * or if the host has routed a new flow to the router's device. Returns 0 or a verdict. */
__noinline int follow_router(struct __sk_buff *ctx, const struct packet *packet,
			     const struct ct_lookup *lookup, struct location *end)
{
	struct ct_entry *entry;
	const struct ct_side *side;
	__u32 ifindex;
	__be32 node;

	if (!packet || !lookup || !end)
		return 0;
	entry = packet->is_known ? lookup_flow(packet, &lookup->key) : NULL;
	if (!entry || is_reopening(entry, packet, lookup->from)) {
		if (packet->hook == HOOK_TO_POD)
			locate_at_local_router(&packet->destination, ctx->ifindex, end);
		return 0;
	}
	side = side_of(entry, !lookup->from);
	if (!is_router_side(side))
		return 0;
	ifindex = side->source_ifindex & (SOURCE_ROUTER - 1);
	node = next_hop_of(side_of(entry, lookup->from)).tunnel;
	if (node ? locate_at_remote_router(&packet->destination, node,
					   identity_of(entry, !lookup->from), end)
		 : locate_at_local_router(&packet->destination, ifindex, end))
		return 0;
	return -DROP_NO_ENDPOINT;
}

/* Return true if a router sends with the tuple of a flow whose end is not behind a router. Only a
 * SYN may replace a closed connection. */
static __always_inline bool intrudes_on_flow(const struct packet *packet,
					     const struct location *source, struct ct_entry *known,
					     __u32 from)
{
	return is_behind_router(source) && known && !is_router_side(side_of(known, from)) &&
	       !(is_syn(packet) && is_closed(known));
}

/* Return true if side `from` of an entry is behind a router, but `source` is not behind the same
 * one. The packet then opens a new flow. */
__noinline bool has_left_router(const struct location *source, struct ct_entry *entry, __u32 from)
{
	if (!source || !entry || !is_router_side(side_of(entry, from)))
		return false;
	if (!is_behind_router(source) ||
	    source->tunnel != next_hop_of(side_of(entry, !from)).tunnel)
		return true;
	return !source->tunnel &&
	       source->ifindex != (side_of(entry, from)->source_ifindex & (SOURCE_ROUTER - 1));
}
