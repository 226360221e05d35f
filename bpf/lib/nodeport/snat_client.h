/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Identity of remote-SNAT clients: external clients that another node has SNATed (WAY_REMOTE_SNAT).
 * Policy sees the client's own address.
 *
 * Nodes and their pods balance their own flows to NodePorts and LoadBalancer addresses. A client
 * that reaches such a frontend from a node's address is therefore the world: it has come back from
 * outside the cluster, or was relayed without the LB option. Only its own node serves a HostPort,
 * so there a node keeps its identity (EXTERNAL_FROM_NODE). */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/ct/key.h"
#include "lib/lookup/locate.h"
#include "lib/nat/mapping.h"
#include "lib/nodeport/flow.h"
#include "lib/parse/l4.h"
#include "maps/address.h"
#include "maps/conntrack.h"
#include "maps/external.h"
#include "maps/identity.h"
#include "maps/nat.h"

/* Return the identity of an external client. It is never the identity of a pod or a node, whichever
 * address the entry node claims. */
__noinline __u32 snat_client_identity(const struct address *address)
{
	struct ipcache_info known = {};

	if (address)
		lookup_tunnel_node(address, &known);
	return is_external_identity(known.identity) ? known.identity : IDENTITY_WORLD;
}

/* Keep the external identity of one end of a TCP connection whose external flow was evicted. */
static __always_inline void restore_snat_client(const struct packet *packet,
						const struct ct_lookup *lookup,
						struct location *end, bool is_source)
{
	const struct ct_entry *known;
	__u32 identity;

	if (packet->protocol != IPPROTO_TCP || is_syn(packet))
		return;
	known = lookup_flow(packet, &lookup->key);
	identity = known ? identity_of(known, is_source ? lookup->from : !lookup->from) : 0;
	if (is_external_identity(identity))
		end->identity = identity;
}

/* If the end of a packet that was located as a remote node is really an external client behind that
 * node's SNAT, give it the client's identity and change counter. */
__noinline int locate_snat_client(const struct packet *packet, const struct ct_lookup *lookup,
				  struct location *end, __u32 is_source)
{
	const struct external_flow *flow;
	struct nat_key key;

	if (!packet || !lookup || !end || !has_external_flows())
		return 0;
	if (is_source)
		arriving_key_of(packet, &key);
	else
		nat_key_of(packet, &key);
	flow = lookup_external(&key);
	if (!flow) {
		restore_snat_client(packet, lookup, end, is_source);
		return 0;
	}
	if (flow->state & EXTERNAL_FROM_NODE)
		return 0;
	end->bucket = bucket_of(&flow->outer.remote);
	end->changes = address_changes(end->bucket);
	end->identity = snat_client_identity(&flow->outer.remote);
	return 0;
}
