/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Location of an address: its identity, and how packets reach it.
 *
 *   kind      condition                                 identity        ifindex   tunnel
 *   martian   not the address of a single host          UNKNOWN         0         0
 *   blocked   IPCACHE_BARRED in cilia_ipcache           UNKNOWN         0         0
 *   local     in cilia_endpoints                        the endpoint's  its veth  0
 *   own       in cilia_host_addresses                   HOST            0         0
 *   remote    it or its block is in cilia_ipcache,      the entry's     0         the node
 *             with a node
 *   no node   only a remote network or a lost block in  the entry's     0         0
 *             cilia_ipcache covers it
 *   routed    any other match in cilia_ipcache          the entry's     0         0
 *   world     in none of the maps                       WORLD           0         0
 *
 * Another node's own address is routed, but its ipcache entry still names that node. Pods reach the
 * address through the underlay. Packets from it may arrive through the node's tunnel, and replies
 * to those return through the tunnel.
 *
 * A pod that no local policy selects, or that is not known yet, gets IDENTITY_POD from the entry of
 * its address block. Tunnel destinations always come from the ipcache, never from a packet.
 *
 * With native routing an address is remote only if is_behind_tunnel() holds for its node.
 * With an overlay, a routed address with an allocated pod identity is unreachable: either its node
 * is not known yet, or it belonged to a local pod that is gone.
 *
 * In both modes, packets to or from a "no node" address are dropped. The agent receives the drop
 * event and requests the nodes of a remote cluster. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/lookup/cluster.h"
#include "maps/address.h"
#include "maps/endpoint.h"
#include "maps/gateway.h"
#include "maps/host_address.h"
#include "maps/identity.h"
#include "maps/ipcache.h"

struct location {
	__u32 identity;
	__u32 ifindex; /* host end of the endpoint's veth pair; 0: not local */
	__be32 tunnel; /* underlay address of the node that has it; 0: not remote */
	__u32 bucket;  /* index of the address in cilia_addresses */
	__u32 changes; /* that bucket's counter, read before the address was located */
	__u16 policy_slot;
	__u16 endpoint; /* endpoint ID; 0: not local */
	__u8 mac[6];
	__u16 owner; /* endpoint generation (see struct ct_entry); 0: unknown, or not a pod */
	__u8 flags;  /* enum endpoint_flag */
	__u8 is_blocked;
	__u8 has_no_node;
	__u8 is_located; /* the other members are filled in; see lib/policy/ends.h */
};

/* Return true if an address is this node's underlay address, which masqueraded packets use. */
static __always_inline bool is_node_address(const struct address *address)
{
	const volatile __be32 *word = (const volatile __be32 *)node_ipv6.byte;

	if (is_ipv4(address))
		return ipv4_of(address) && ipv4_of(address) == node_ipv4;
	return word_of(address, 3) == word[3] && word_of(address, 2) == word[2] &&
	       word_of(address, 1) == word[1] && word_of(address, 0) == word[0];
}

static __always_inline void node_address(__u32 family, struct address *address)
{
	const volatile __be32 *word = (const volatile __be32 *)node_ipv6.byte;

	if (family == 4) {
		map_ipv4(address, node_ipv4);
		return;
	}
	for (int i = 0; i < 4; i++)
		words_of(address)[i] = word[i];
}

/* Return the gateway address of the local pods; NULL or all zero: none. */
static __always_inline const struct address *gateway_for(__u32 family)
{
	__u32 index = family == 6 ? GATEWAY_IPV6 : GATEWAY_IPV4;

	return bpf_map_lookup_elem(&cilia_gateways, &index);
}

static __always_inline bool is_gateway(const struct address *address)
{
	const struct address *gateway = gateway_for(is_ipv4(address) ? 4 : 6);

	return gateway && is_same_address(address, gateway);
}

/* Return the enum host_address_kind of an address, or 0 if this node does not have it. */
static __always_inline __u32 host_address_of(const struct address *address)
{
	struct host_address_key key = {.address = *address}; /* a copy; see lookup_nat() */
	const __u32 *kind = bpf_map_lookup_elem(&cilia_host_addresses, &key);

	return kind ? *kind : 0;
}

static __always_inline bool is_own_address(const struct address *address)
{
	return host_address_of(address) == HOST_ADDRESS_OWN;
}

/* Locate the address of a local endpoint; returns false if no local endpoint has it. */
static __always_inline bool locate_local(const struct address *address, struct location *location)
{
	struct endpoint_key key = {.address = *address}; /* a copy; see lookup_nat() */
	const struct endpoint *endpoint = bpf_map_lookup_elem(&cilia_endpoints, &key);

	if (!endpoint)
		return false;
	location->identity = endpoint->identity;
	location->ifindex = endpoint->ifindex;
	location->policy_slot = endpoint->policy_slot;
	location->endpoint = location->owner = endpoint->id;
	location->flags = endpoint->flags;
	__builtin_memcpy(location->mac, endpoint->mac, sizeof(location->mac));
	return true;
}

static __always_inline bool is_local(const struct address *address)
{
	struct location location;

	return locate_local(address, &location);
}

/* Return true if an address belongs to the local endpoint behind device `ifindex`. */
static __always_inline bool is_local_at(const struct address *address, __u32 ifindex)
{
	struct location location = {};

	return locate_local(address, &location) && location.ifindex == ifindex;
}

/* Scope of the identities that the ipcache gives this node's own addresses if policy needs more
 * labels than reserved:host. Only the policy lookup uses them; a location has IDENTITY_HOST. */
#define IDENTITY_SCOPE_HOST 4

static __always_inline bool is_labelled_host(__u32 identity)
{
	return identity >> IDENTITY_SCOPE_SHIFT == IDENTITY_SCOPE_HOST;
}

/* Return the tunnel endpoint of an ipcache entry, or 0 if this node must not send to it. Native
 * routing tunnels to other clusters only to encrypt. */
static __always_inline __be32 usable_tunnel(__be32 node, __u32 flags)
{
	return is_native && wireguard_port && !encrypts && flags & IPCACHE_FOREIGN ? 0 : node;
}

/* Return true if this node tunnels the packets of pods to the node of an ipcache entry. */
static __always_inline bool is_tunnelled(__be32 node, __u32 flags)
{
	return is_behind_tunnel(usable_tunnel(node, flags));
}

/* Locate any address. */
static __always_inline void locate(const struct address *address, struct location *location)
{
	struct ipcache_key key = {.prefixlen = 128};
	const struct ipcache_entry *entry;
	__u32 kind;

	if (locate_local(address, location))
		return;
	kind = host_address_of(address);
	location->identity = kind == HOST_ADDRESS_OWN ? IDENTITY_HOST : IDENTITY_UNKNOWN;
	if (kind || is_martian(address))
		return;
	location->identity = IDENTITY_WORLD;
	key.address = *address;
	entry = bpf_map_lookup_elem(&cilia_ipcache, &key);
	if (!entry)
		return;
	location->identity = is_labelled_host(entry->identity) ? IDENTITY_HOST : entry->identity;
	location->owner = entry->owner;
	location->is_blocked = entry->flags & IPCACHE_BARRED;
	location->has_no_node = entry->flags & IPCACHE_UNPLACED;
	if (is_tunnelled(entry->tunnel, entry->flags) && !(entry->flags & IPCACHE_ROUTED))
		location->tunnel = entry->tunnel;
}

static __always_inline bool is_remote_node(__u32 identity)
{
	return identity == IDENTITY_REMOTE_NODE ||
	       identity >> IDENTITY_SCOPE_SHIFT == IDENTITY_SCOPE_NODE;
}

/* Return true if an identity is outside the cluster: neither a pod nor a node. */
static __always_inline bool is_external_identity(__u32 identity)
{
	return identity > IDENTITY_HOST && identity != IDENTITY_HEALTH &&
	       !is_remote_node(identity) && !is_pod(identity) && !is_labelled_host(identity);
}

/* Return true if the identity that a tunnel packet claims agrees with the ipcache's identity for
 * its source address. A node's identity is valid only for a node's own addresses. A node learns the
 * identities of its pods before the ipcache does, so any allocated identity is accepted for a pod.
 * It must, however, belong to the cluster that owns the address block. A health endpoint has no
 * ipcache entry of its own. Only identity_from_cilium() claims IDENTITY_POD. */
static __always_inline bool is_valid_identity(__u32 claimed, __u32 known)
{
	if (claimed == IDENTITY_REMOTE_NODE)
		return is_remote_node(known);
	if (claimed == IDENTITY_HEALTH || (has_cilium_nodes && claimed == IDENTITY_POD))
		return known == IDENTITY_POD;
	return is_allocated(claimed) && !is_remote_node(known) && is_same_cluster(claimed, known);
}

/* The ipcache's information about an address. */
struct ipcache_info {
	__u32 identity;
	__u16 owner;
	__u16 flags; /* enum ipcache_flag */
};

/* Look up an address in the ipcache and fill in `known_as`. Returns the node through whose tunnel
 * the address's packets arrive, or 0 if there is none. */
static __always_inline __be32 lookup_tunnel_node(const struct address *address,
						 struct ipcache_info *known_as)
{
	struct ipcache_key key = {.prefixlen = 128, .address = *address};
	const struct ipcache_entry *entry = bpf_map_lookup_elem(&cilia_ipcache, &key);

	known_as->identity = entry ? entry->identity : IDENTITY_WORLD;
	known_as->owner = entry ? entry->owner : 0;
	known_as->flags = entry ? entry->flags : 0;
	return entry ? entry->tunnel : 0;
}

/* Return the identity under which policy knows an address of this node. */
__noinline __u32 host_identity_of(const struct address *address)
{
	struct ipcache_info known = {};

	if (address)
		lookup_tunnel_node(address, &known);
	return is_labelled_host(known.identity) ? known.identity : IDENTITY_HOST;
}

/* Return true if a tunnel packet was sent by `node`, from any of that node's addresses. Gateway
 * addresses of a remote cluster's nodes do not count, because that cluster could claim that they
 * are behind any node. */
static __always_inline bool is_from_node(const struct packet *packet, __be32 node)
{
	struct ipcache_key key = {.prefixlen = 128};
	const struct ipcache_entry *entry;

	if (packet->tunnel == node)
		return node;
	map_ipv4(&key.address, packet->tunnel);
	entry = bpf_map_lookup_elem(&cilia_ipcache, &key);
	return entry && node && entry->tunnel == node && is_remote_node(entry->identity) &&
	       (entry->flags & (IPCACHE_FOREIGN | IPCACHE_ROUTED)) != IPCACHE_FOREIGN;
}

/* Return true if a remote cluster's health endpoint sends to this node's gateway, as it does when
 * it replies to a probe. Its identity is refused for all other destinations, because policies that
 * allow it mean the local cluster. */
static __always_inline bool is_mesh_probe_reply(const struct packet *packet,
						const struct ipcache_info *known)
{
	return packet->identity == IDENTITY_HEALTH && known->flags & IPCACHE_FOREIGN &&
	       is_pod(known->identity) && is_gateway(&packet->destination);
}

/* Locate the source of a packet from the overlay; returns 0 or a verdict.
 *
 * The packet states its identity and its sending node. Any host can forge such a packet, so both
 * are checked against the ipcache: the sending node must own the source address or its block. */
static __always_inline int locate_remote(const struct packet *packet, struct location *source)
{
	struct ipcache_info known = {};

	if (locate_local(&packet->source, source))
		return -DROP_INVALID_SOURCE;
	if (host_address_of(&packet->source))
		return -DROP_OWN_SOURCE;
	source->tunnel = lookup_tunnel_node(&packet->source, &known);
	if (known.flags & IPCACHE_UNPLACED)
		return -DROP_NO_REMOTE_NODE;
	if (!is_from_node(packet, source->tunnel))
		return -DROP_UNKNOWN_SENDER;
	if (!is_valid_identity(packet->identity, known.identity) &&
	    !is_mesh_probe_reply(packet, &known))
		return -DROP_INVALID_IDENTITY;
	source->identity = is_remote_node(known.identity) ? known.identity : packet->identity;
	source->owner = known.owner;
	if (is_switching_path() && !is_tunnelled(source->tunnel, known.flags))
		source->tunnel = 0; /* replies follow this node's phase, not the sender's */
	return 0;
}

/* Return true if, with an overlay, an address has a pod identity but is neither local nor
 * remote. */
static __always_inline bool is_unroutable_pod(const struct location *location)
{
	return !is_native && !location->ifindex && !location->tunnel &&
	       is_allocated(location->identity);
}
