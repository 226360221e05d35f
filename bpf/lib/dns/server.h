/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Records which server gave an answer, and finds that server's identity later.
 *
 * An identity at the time of the answer is not enough. A node knows a CIDR's identity only while a
 * policy selects it, and with native routing the same holds for the pods of other nodes. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/barrier.h"
#include "lib/base/copy.h"
#include "lib/dns/use.h"
#include "lib/lookup/cluster.h"
#include "lib/lookup/host.h"
#include "lib/lookup/locate.h"
#include "lib/scratch/dns.h"
#include "maps/dns_use.h"

/* Time for which a deleted pod's address is not reused (services/agent/core/node/pool.py). */
#define ADDRESS_REST_SECONDS 120
#define ANSWERED_STEP        16

static __always_inline bool is_known_pod(__u32 identity)
{
	return is_allocated(identity) && identity != unknown_pod_of(identity);
}

/* Describe the server at `address`, which is the peer of `dns->query`, in `dns->server`. */
__noinline int describe_server(struct dns_context *dns, const struct address *address)
{
	struct ipcache_info known;
	struct dns_server *server;

	if (!dns || !address)
		return 0;
	server = &dns->server;
	*server = (struct dns_server){.identity = dns->query.identity,
				      .port = dns->query.port,
				      .protocol = dns->query.protocol,
				      .is_ipv6 = dns->query.is_ipv6};
	if (dns->pod.is_trusted) { /* a resolver counts in both protocols and families */
		server->protocol = IPPROTO_UDP;
		server->is_ipv6 = false;
	}
	if (is_known_pod(server->identity))
		return 0;
	server->address = *address;
	if (!is_pod(server->identity))
		return 0;
	lookup_tunnel_node(address, &known);
	server->owner = known.owner;
	if (!known.owner)
		server->answered = seconds_of(dns) & -ANSWERED_STEP;
	return 0;
}

/* Return true if `dns->server` gave the answers for a name. */
static __always_inline bool is_same_server(const struct dns_context *dns, __u64 id)
{
	const struct dns_use *use = find_use(dns, id);
	__u64 difference = 0;

	if (!use)
		return false;
	for (__u32 i = 0; i < sizeof(use->server) / 8; i++) {
		difference |= ((const __u64 *)&use->server)[i] ^ ((const __u64 *)&dns->server)[i];
		barrier_var(difference);
	}
	return !difference;
}

/* Store `dns->server` for the new name `dns->name_id`. */
__noinline int store_server(const struct dns_context *dns)
{
	struct dns_use *use = dns ? place_of_use(dns) : NULL;

	if (!use)
		return 0;
	use->name = 0;
	memory_barrier();
	use->since = use->until = 0;
	copy_words(&use->server, &dns->server, sizeof(use->server));
	memory_barrier();
	use->name = dns->name_id;
	return 0;
}

/* Forget the server of the trusted name `dns->name_id`, before another server adds addresses. */
__noinline int forget_other_server(const struct dns_context *dns)
{
	struct dns_use *use;

	if (!dns || !dns->pod.is_trusted || is_same_server(dns, dns->name_id))
		return 0;
	use = find_use(dns, dns->name_id);
	if (use)
		use->server.port = 0;
	return 0;
}

/* Return the current identity of a server that is known by its address, or 0 if the address may
 * have passed to another machine. A pod's generation reaches the ipcache some time after its first
 * flow, and is filled in here while the address cannot have been reused. */
static __always_inline __u32 current_identity(const struct dns_context *dns,
					      struct dns_server *server)
{
	struct ipcache_info known;

	lookup_tunnel_node(&server->address, &known);
	if (server->identity == IDENTITY_HOST || is_labelled_host(server->identity))
		return is_labelled_host(known.identity) ? known.identity : IDENTITY_HOST;
	if (is_remote_node(server->identity))
		return is_remote_node(known.identity) ? known.identity : 0;
	if (!is_pod(server->identity))
		return is_external_identity(known.identity) ? known.identity : 0;
	if (!server->owner) {
		if ((__s32)(seconds_of(dns) - server->answered) >= ADDRESS_REST_SECONDS)
			return 0;
		server->owner = known.owner;
	}
	return server->owner == known.owner && is_pod(known.identity) ? known.identity : 0;
}

/* Make the server of `dns->name_id` the peer of `dns->query`; returns false if it is unknown. */
__noinline bool identify_server(struct dns_context *dns)
{
	struct dns_use *use = dns ? find_use(dns, dns->name_id) : NULL;

	if (!use)
		return false;
	dns->query.port = use->server.port;
	dns->query.protocol = use->server.protocol;
	dns->query.is_ipv6 = use->server.is_ipv6;
	dns->query.identity = is_known_pod(use->server.identity)
				  ? use->server.identity
				  : current_identity(dns, &use->server);
	renumber_for_snapshot(&dns->query, &use->server.address);
	memory_barrier();
	return dns->query.identity && use->name == dns->name_id;
}
