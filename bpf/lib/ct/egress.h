/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Conntrack entries of the flows that use an egress gateway (lib/pipeline/egress.h).
 *
 * The pod is the initiator, and has NEXT_HOP_EGRESS. The responder's side has SOURCE_EGRESS. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/egress_wire.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/ct/next_hop.h"
#include "lib/ct/proxied.h"
#include "lib/lookup/locate.h"
#include "maps/conntrack.h"
#include "maps/egress_source.h"
#include "maps/metrics.h"
#include "maps/next_hop.h"

/* `source_ifindex` of a side whose packets come from a gateway. No device has this index. */
#define SOURCE_EGRESS 0x10000000

static __always_inline bool is_egress_flow(const struct ct_entry *entry)
{
	return has_egress_gateway && responder_of(entry)->source_ifindex & SOURCE_EGRESS;
}

static __always_inline bool is_egress_hop(const struct next_hop *hop)
{
	return has_egress_gateway && hop->kind == NEXT_HOP_EGRESS;
}

/* Return true if a packet is a gateway's reply. Every such packet has passed stage_egress_reply().
 */
static __always_inline bool is_egress_reply(const struct packet *packet)
{
	return has_egress_gateway && packet->hook == HOOK_FROM_OVERLAY &&
	       packet->identity == EGRESS_WIRE_VNI;
}

static __always_inline __u32 egress_group_of(const struct next_hop *hop)
{
	return *(const __u32 *)hop->mac;
}

/* Return the number by which events name the group and the gateway of a next hop, or else 0. Group
 * IDs are hashes, so the numbers of one node's paths rarely collide. */
static __always_inline __u32 egress_path_id(struct next_hop hop)
{
	return is_egress_hop(&hop) ? egress_group_of(&hop) ^ bpf_ntohl(hop.tunnel) : 0;
}

/* Send a flow through a gateway. The entry must not be in the table yet. */
static __always_inline void set_egress_gateway(struct ct_entry *entry, __u32 group, __be32 node)
{
	struct next_hop hop = {.tunnel = node, .kind = NEXT_HOP_EGRESS};

	*(__u32 *)hop.mac = group;
	set_next_hop(side_of(entry, entry->initiator), hop);
	side_of(entry, !entry->initiator)->source_ifindex = SOURCE_EGRESS;
}

/* Copy the gateway from a flow's previous entry, unless the server has joined the cluster. */
__noinline int keep_egress_gateway(struct ct_entry *entry, const struct ct_entry *old)
{
	struct next_hop hop;

	if (!entry || !old || !is_egress_flow(old) ||
	    !is_external_identity(identity_of(entry, !entry->initiator)))
		return 0;
	hop = next_hop_of(initiator_of(old));
	set_egress_gateway(entry, egress_group_of(&hop), hop.tunnel);
	return 0;
}

static __always_inline const struct egress_path *lookup_egress_path(__u32 group, __be32 node,
								    __u32 family)
{
	struct egress_path_key key = {group, node, family};

	return bpf_map_lookup_elem(&cilia_egress_paths, &key);
}

/* Return true if the node with the address `sender` may send for side `from` of a flow. Any gateway
 * of the group may, because the network chooses the node that gets a floating address's packets. */
__noinline bool is_from_egress_gateway(const struct ct_entry *entry, __u32 from, __be32 sender,
				       __u32 family)
{
	struct ipcache_info known;
	struct address address;
	struct next_hop hop;

	if (!entry || !sender || entry->initiator == from || !is_egress_flow(entry))
		return false;
	hop = next_hop_of(initiator_of(entry));
	if (sender == hop.tunnel || sender == node_ipv4 ||
	    lookup_egress_path(egress_group_of(&hop), sender, family))
		return true;
	map_ipv4(&address, sender);
	sender = lookup_tunnel_node(&address, &known);
	return sender && is_remote_node(known.identity) && !(known.flags & IPCACHE_FOREIGN) &&
	       lookup_egress_path(egress_group_of(&hop), sender, family);
}
