/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The host's connections through the proxy for DNS over TCP. They have no conntrack entries, so
 * host.c lists them here for from_pod and inspect_dns. lib/host/proxy.h describes their path. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/packet.h"
#include "lib/lookup/locate.h"
#include "lib/parse/l4.h"
#include "maps/nat.h"

struct host_proxied {
	__u32 ifindex;           /* device through which the host reaches the server */
	__u32 identity;          /* of the server */
	__u8 macs[2 * ETH_ALEN]; /* of the host's frames on that device */
	__u8 is_upstream;        /* the proxy opened the connection */
	__u8 is_guarded;
	__u8 pad[2];
};

/* The entry with local port 0 is the template for the proxy's connections to that server. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 4096);
	__type(key, struct nat_key);
	__type(value, struct host_proxied);
} cilia_host_proxied SEC(".maps");

/* Write the key of a flow of the host. `is_leaving`: the packet's source is the host's end. */
static __always_inline void host_key_of(const struct packet *packet, bool is_leaving,
					struct nat_key *key)
{
	copy_address(&key->local, is_leaving ? &packet->source : &packet->destination);
	copy_address(&key->remote, is_leaving ? &packet->destination : &packet->source);
	key->local_port = is_leaving ? packet->source_port : packet->destination_port;
	key->remote_port = is_leaving ? packet->destination_port : packet->source_port;
	key->protocol = packet->protocol;
	key->is_reply = key->pad[0] = key->pad[1] = 0;
}

static __always_inline const struct host_proxied *find_host_proxied(const struct packet *packet,
								    bool is_leaving)
{
	struct nat_key key;

	host_key_of(packet, is_leaving, &key);
	return bpf_map_lookup_elem(&cilia_host_proxied, &key);
}

/* Return true if the proxy sends a segment for a connection of the host. */
__noinline bool is_proxied_for_host(const struct packet *packet)
{
	if (!packet)
		return false;
	if (is_syn(packet))
		return is_own_address(&packet->source);
	if (find_host_proxied(packet, true))
		return true;
	return find_host_proxied(packet, false);
}
