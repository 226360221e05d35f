/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Masquerading: which packets get the node's address, translation by an existing mapping in both
 * directions, and the priority of the node's own sockets over mappings. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/barrier.h"
#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/ct/key.h"
#include "lib/lookup/locate.h"
#include "lib/nat/mapping.h"
#include "lib/nat/ports.h"
#include "lib/parse/l4.h"
#include "lib/table/search.h"
#include "maps/address.h"
#include "maps/conntrack.h"
#include "maps/identity.h"
#include "maps/ipcache.h"
#include "maps/nat.h"

/* The address and port that a mapping translates to. */
struct nat_target {
	struct address address;
	__be16 port;
	__u8 pad[2];
};

enum nat_lookup {
	NAT_NONE,      /* the flow has no mapping */
	NAT_FOUND,     /* the target is valid */
	NAT_CHECK_DUE, /* the mapping must pass check_mapping() before it is used */
};

/* Return true if the destination of a packet can route to pod addresses. */
__noinline bool is_non_masquerade(const struct packet *packet)
{
	struct ipcache_key key = {.prefixlen = 128};
	const struct ipcache_entry *entry;

	if (!packet)
		return false;
	key.address = packet->destination;
	if (bpf_map_lookup_elem(&cilia_non_masquerade, &key))
		return true;
	entry = bpf_map_lookup_elem(&cilia_ipcache, &key);
	if (!entry)
		return false;
	if (is_remote_node(entry->identity))
		return !is_tunnelled(entry->tunnel, entry->flags);
	return is_allocated(entry->identity);
}

/* Return true if a pod's packet is a reply. Replies are not masqueraded, because the client
 * connected to the pod's own address. */
__noinline bool is_reply(const struct packet *packet)
{
	const struct ct_entry *entry;
	struct ct_key key = {};
	__u32 from;

	if (!packet)
		return false;
	from = ct_key_of(packet, &key);
	entry = lookup_flow(packet, &key);
	return entry && entry->initiator != from;
}

/* Return true if replies of this protocol can be mapped back to a pod. SCTP is not masqueraded,
 * because no lookup finds the node's own SCTP sockets, which must keep their ports. */
static __always_inline bool can_masquerade(const struct packet *packet)
{
	return is_tcp_or_udp(packet) || is_icmp(packet);
}

/* Return true if a port is one that a mapping can have. */
static __always_inline bool is_nat_port(__be16 port)
{
	struct nat_ports ports = nat_ports();

	return port && bpf_ntohs(port) >= ports.lowest && bpf_ntohs(port) <= ports.highest;
}

/* Copy the target of an entry; returns false if the entry was reused for another key meanwhile.
 *
 * The kernel fills a reused entry without barriers, so with weak ordering the new target can be
 * visible before the new tag. It unlinks the entry first, which a second lookup detects. */
static __always_inline bool read_target(const struct nat_entry *entry, const struct nat_key *key,
					struct nat_target *target)
{
	target->address = entry->address;
	target->port = entry->port;
	memory_barrier();
	if (HAS_WEAK_ORDER && bpf_map_lookup_elem(&cilia_nat, key) != entry)
		return false;
	return is_entry_of(entry, key);
}

/* Look up the mapping of a packet that a pod sends. */
static __always_inline enum nat_lookup find_mapping(const struct packet *packet,
						    struct nat_target *target)
{
	const struct nat_entry *entry;
	struct nat_key key;

	nat_key_of(packet, &key);
	entry = bpf_map_lookup_elem(&cilia_nat, &key);
	if (!entry || !read_target(entry, &key, target))
		return NAT_NONE;
	return is_check_due(entry) ? NAT_CHECK_DUE : NAT_FOUND;
}

/* Remove a UDP mapping if a socket of the node has bound its port; returns true if it did. Nothing
 * else reveals such a socket before it sends a packet. */
static __always_inline bool yield_to_socket(struct __sk_buff *ctx, const struct nat_key *reply)
{
	if (reply->protocol != IPPROTO_UDP || !has_socket(ctx, reply))
		return false;
	remove_mapping(reply);
	return true;
}

/* Look up the mapping of a packet that a pod sends, and check that replies still reach that pod.
 * They do not if another mapping or a socket has taken the port. The mapping is then removed.
 * Returns true if the target is valid. */
__noinline bool check_mapping(struct __sk_buff *ctx, const struct packet *packet,
			      struct nat_target *target)
{
	struct nat_entry *entry;
	struct nat_key key;

	if (!packet || !target)
		return false;
	nat_key_of(packet, &key);
	entry = bpf_map_lookup_elem(&cilia_nat, &key);
	if (!entry || !read_target(entry, &key, target))
		return false;
	if (!is_check_due(entry))
		return true;
	entry->checked = coarse_now();
	key.local = target->address;
	key.local_port = target->port;
	key.is_reply = 1;
	entry = bpf_map_lookup_elem(&cilia_nat, &key);
	if (entry && entry->port == packet->source_port &&
	    is_same_address(&entry->address, &packet->source))
		return !yield_to_socket(ctx, &key);
	nat_key_of(packet, &key);
	bpf_map_delete_elem(&cilia_nat, &key);
	return false;
}

/* Return true if a packet that matches a reply entry is for a socket of the node: a SYN for a
 * listening socket, or a datagram for a socket that has bound the port since. */
static __always_inline bool is_for_node(struct __sk_buff *ctx, const struct packet *packet,
					const struct nat_key *key, struct nat_entry *entry)
{
	if (key->protocol == IPPROTO_TCP)
		return (packet->tcp_flags & (TCP_SYN | TCP_ACK)) == TCP_SYN && has_socket(ctx, key);
	if (!is_check_due(entry))
		return false;
	entry->checked = coarse_now();
	return yield_to_socket(ctx, key);
}

/* Find the pod's address and port for a reply to a masqueraded flow; returns false if the packet is
 * not such a reply. */
static __always_inline bool find_reverse_mapping(struct __sk_buff *ctx, const struct packet *packet,
						 struct nat_target *target)
{
	struct nat_entry *entry;
	struct nat_key key;

	reply_key_of(packet, &key);
	entry = bpf_map_lookup_elem(&cilia_nat, &key);
	return entry && !entry->is_node && !is_for_node(ctx, packet, &key, entry) &&
	       read_target(entry, &key, target);
}

/* Give the node the source port of a packet that it sends. A mapping with that port to the same
 * remote end is removed, and the pod's next packet gets another port. A RST or an ICMP error claims
 * no port. An ICMP request gets an entry of its own, because no socket lookup finds its sender.
 *
 * A masqueraded packet comes here too if its uplink is stacked on another, as a VLAN is. It is
 * recognised by `ingress_ifindex`, the device of its pod. */
__noinline int yield_to_node(const struct packet *packet, __u32 ingress_ifindex)
{
	struct nat_entry *entry, own;
	struct nat_key reply;

	if (!packet || !is_nat_port(packet->source_port) || packet->is_error ||
	    packet->tcp_flags & TCP_RST)
		return 0;
	nat_key_of(packet, &reply);
	reply.is_reply = 1;
	entry = bpf_map_lookup_elem(&cilia_nat, &reply);
	if (entry && entry->is_node) {
		entry->checked = coarse_now();
		return 0;
	}
	if (entry && ingress_ifindex && is_local_at(&entry->address, ingress_ifindex))
		return 0;
	if (entry)
		remove_mapping(&reply);
	if (!is_icmp(packet))
		return 0;
	own = (struct nat_entry){.checked = coarse_now(),
				 .port = packet->source_port,
				 .address = packet->source,
				 .is_node = true};
	return store_nat(&reply, &own, BPF_ANY);
}
