/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Construction of a conntrack entry from a decision. This is where a flow's next hops are chosen.
 */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/ct/host_nat.h"
#include "lib/ct/key.h"
#include "lib/ct/next_hop.h"
#include "lib/lb/pair.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/router.h"
#include "lib/policy/decision.h"
#include "lib/policy/forwarded.h"
#include "maps/address.h"
#include "maps/conntrack.h"
#include "maps/endpoint.h"
#include "maps/new_owner.h"
#include "maps/next_hop.h"

/* Return the next hop towards a located address. `routed_hop` is that of struct decision. */
static __always_inline struct next_hop next_hop_to(const struct location *to, __u8 routed_hop)
{
	struct next_hop hop = {.kind = routed_hop};

	if (to->tunnel) {
		hop.kind = NEXT_HOP_TUNNEL;
		hop.tunnel = to->tunnel;
	} else if (to->ifindex) {
		hop.kind = NEXT_HOP_POD;
		hop.ifindex = to->ifindex;
		hop.is_queued = !!(to->flags & ENDPOINT_QUEUED);
		copy_mac(hop.mac, to->mac);
	}
	return hop;
}

static __always_inline void fill_side(struct ct_side *side, const struct location *from,
				      const struct location *to, __u8 routed_hop)
{
	side->source_ifindex = from->tunnel ? overlay_ifindex : from->ifindex;
	side->source_ifindex |= is_behind_router(from) * SOURCE_ROUTER;
	set_next_hop(side, next_hop_to(to, routed_hop));
}

/* Write both ends into an entry. `low` is side 0 and `high` is side 1. */
static __always_inline void fill_ends(struct ct_entry *entry, const struct location *low,
				      const struct location *high, __u8 routed_hop)
{
	entry->policy_slot[0] = low->policy_slot;
	entry->policy_slot[1] = high->policy_slot;
	entry->identity[0] = low->identity;
	entry->identity[1] = high->identity;
	entry->owner[0] = low->owner;
	entry->owner[1] = high->owner;
	entry->bucket[0] = low->bucket;
	entry->bucket[1] = high->bucket;
	fill_side(&entry->side[0], low, high, routed_hop);
	fill_side(&entry->side[1], high, low, routed_hop);
}

/* Build the entry of an evaluated flow. `old` is the flow's previous entry, or NULL. */
static __always_inline void fill_entry(struct ct_entry *entry, const struct packet *packet,
				       const struct ct_lookup *lookup, const struct ct_entry *old,
				       const struct decision *decision)
{
	__u32 tag = tag_of(packet->family, &lookup->key);

	__builtin_memset(entry, 0, sizeof(*entry));
	if (old) {
		entry->side[0] = old->side[0];
		entry->side[1] = old->side[1];
		entry->started = old->started;
		entry->role = old->role;
		entry->twin = old->twin;
		entry->service = old->service;
	} else {
		entry->started = coarse_now();
		entry->service = packet->is_direct * CT_ORIGIN_DIRECT;
		if (packet->translation) {
			entry->role = CT_BACKEND | (packet->translation & CT_SHARED_ROLES);
			entry->twin = frontend_tuple(packet);
		}
	}
	if (!entry->role)
		*(struct flow_name *)&entry->twin.address = decision->name;
	entry->generation = decision->generation ^ tag;
	entry->stamp = make_stamp(lookup->change_counter, tag);
	entry->initiator = decision->initiator;
	entry->state = decision->state;
	if (lookup->from)
		fill_ends(entry, &decision->destination, &decision->source, decision->routed_hop);
	else
		fill_ends(entry, &decision->source, &decision->destination, decision->routed_hop);
}

/* Return true if the pod of generation `owner` already had its address when a flow began. */
__noinline bool had_address_at(const struct address *address, __u32 owner, __u32 started)
{
	const struct new_owner *found;
	struct endpoint_key key;

	if (!address || !started)
		return false;
	key.address = *address;
	found = bpf_map_lookup_elem(&cilia_new_owners, &key);
	return found && found->owner == owner &&
	       started - found->since <= coarse_now() - found->since;
}

/* Return true if an address of a flow now belongs to another pod than when the flow began. An end
 * whose pod the ipcache does not know is taken to be unchanged. */
static __always_inline bool has_new_owner(const struct packet *packet, const struct ct_entry *entry,
					  __u32 from, const struct decision *decision)
{
	__u16 source = from ? entry->owner[1] : entry->owner[0];
	__u16 destination = from ? entry->owner[0] : entry->owner[1];

	if (source && decision->source.owner && source != decision->source.owner &&
	    !had_address_at(&packet->source, decision->source.owner, entry->started))
		return true;
	return destination && decision->destination.owner &&
	       destination != decision->destination.owner &&
	       !had_address_at(&packet->destination, decision->destination.owner, entry->started);
}

/* Complete the location of a remote destination from the flow's previous entry, if the flow came
 * through the tunnel and the address is still behind the same node. Replies then return through the
 * tunnel, and a pod that the ipcache does not list keeps its identity. `side` is the destination's.
 */
static __always_inline void restore_tunnel(struct location *end, const struct address *address,
					   const struct ct_entry *old, __u32 side)
{
	struct ipcache_info known = {};
	__be32 tunnel;

	tunnel = next_hop_of(side ? &old->side[0] : &old->side[1]).tunnel;
	if (!tunnel || lookup_tunnel_node(address, &known) != tunnel ||
	    !is_tunnelled(tunnel, known.flags))
		return;
	if (!is_remote_node(known.identity))
		end->identity = identity_of(old, side);
	end->tunnel = tunnel;
}

/* Complete the location of a destination from the flow's previous entry. Only that entry shows that
 * a node's address stands for a forwarded client, or that a local client is behind the host. */
__noinline int restore_remote(struct location *end, const struct address *address,
			      const struct ct_entry *old, __u32 side)
{
	if (!end || !address || !old)
		return 0;
	if (end->ifindex) {
		if (is_behind_host(old, side))
			end->ifindex = 0;
		return 0;
	}
	if (old->service == CT_ORIGIN_NODE)
		end->tunnel = 0;
	if (!end->tunnel)
		restore_tunnel(end, address, old, side);
	if (may_have_opened(old, side) && is_external_identity(identity_of(old, side)))
		identify_forwarded(end, address);
	return 0;
}

/* Return true if two entries were evaluated against the same state. A generation is a sum, so it is
 * comparable only between entries with the same policy slots. */
static __always_inline bool is_same_generation(const struct ct_entry *old,
					       const struct ct_entry *entry)
{
	return old->generation == entry->generation &&
	       old->policy_slot[0] == entry->policy_slot[0] &&
	       old->policy_slot[1] == entry->policy_slot[1];
}
