/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Evaluation of a flow of the host, including the rules about names. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/host/flows.h"
#include "lib/lookup/misplaced.h"
#include "lib/lookup/route.h"
#include "lib/parse/tunnel.h"
#include "lib/policy/forwarded.h"
#include "lib/policy/names.h"

/* Return the pod identity in an arriving packet's tunnel key, or 0. from_overlay has checked it. */
__noinline __u32 claimed_identity(struct __sk_buff *ctx)
{
	__u32 identity = ctx->ifindex == overlay_ifindex ? read_tunnel(ctx).identity : 0;

	return is_allocated(identity) || identity == IDENTITY_HEALTH ? identity : 0;
}

/* Return true if the route to an address uses the current device. Pods may be routed through a
 * device that the setting `uplinks` leaves out. */
__noinline bool is_reverse_path(struct __sk_buff *ctx, const struct address *source)
{
	struct bpf_fib_lookup fib __attribute__((aligned(8)));
	long route;

	if (!source)
		return false;
	__builtin_memset(&fib, 0, sizeof(fib));
	fib.ifindex = ctx->ifindex;
	fib.family = AF_INET6;
	copy_address((void *)fib.ipv6_dst, source);
	if (is_ipv4(source)) {
		fib.family = AF_INET;
		fib.ipv4_dst = ipv4_of(source);
	}
	route = bpf_fib_lookup(ctx, &fib, sizeof(fib), 0);
	return (route == BPF_FIB_LKUP_RET_SUCCESS || route == BPF_FIB_LKUP_RET_NO_NEIGH) &&
	       fib.ifindex == ctx->ifindex;
}

static __always_inline void treat_as_forged(struct host_context *host)
{
	host->decision.peer = (struct location){.identity = world_identity(&host->key.remote)};
	host->is_forged = host->is_transient = true;
	begin_host_flow(host, HOST_FLOW_PLAIN);
}

static __always_inline void locate_flow_peer(struct host_context *host)
{
	struct location *peer = &host->decision.peer;

	locate_host_peer(&host->key.remote, peer);
	if (host->flow.claimed && !peer->ifindex && is_pod(peer->identity))
		peer->identity = host->flow.claimed;
}

/* Locate the peer of a packet. A forged source is the world, and has no part in an existing flow.
 */
__noinline int identify_peer(struct __sk_buff *ctx, struct host_context *host)
{
	if (!host)
		return 0;
	if (!host->is_leaving && host->flow.direction == POLICY_INGRESS)
		host->flow.claimed = claimed_identity(ctx);
	locate_flow_peer(host);
	if (!host->is_leaving && is_misplaced(ctx->ifindex, &host->decision.peer) &&
	    !(is_routed_pod(&host->decision.peer) && is_reverse_path(ctx, &host->key.remote)))
		treat_as_forged(host);
	return 0;
}

/* Collect the names under which the host has learnt the peer's address. */
__noinline int collect_host_names(const struct host_context *host, struct dns_context *dns)
{
	struct dns_loop loop;

	if (!host || !dns)
		return 0;
	loop.dns = dns;
	begin_lookup(dns, HOST_DNS_IFINDEX, &host->key.remote,
		     host->is_midway || (host->is_known && !host->flow.reason));
	if (host->flow.name.id)
		add_candidate(&dns->candidates, host->flow.name.id, ~0U);
	find_names(&loop, true);
	find_names(&loop, false);
	if (dns->candidates.observed)
		bpf_loop(dns->candidates.count, check_candidate, &loop, 0);
	return 0;
}

/* Return the cookie of a toFQDNs rule that matches a collected name, or 0. */
__noinline __u32 match_host_names(struct host_context *host, struct dns_context *dns)
{
	if (!host || !dns)
		return 0;
	dns->query = host->decision.query;
	return find_fqdn_rules(dns) ? allow_by_name(dns, &host->flow.name) : 0;
}

/* Return true if the messages of a flow under a DNS rule can be inspected; see can_inspect(). */
static __always_inline bool can_inspect_host(const struct host_context *host)
{
	if (host->key.protocol == IPPROTO_UDP || host->flow.kind == HOST_FLOW_DNS)
		return true;
	return !host->is_known && !host->is_midway &&
	       (host->decision.result.verdict || find_proxy());
}

/* Like evaluate_host_flow(), without the rules about names. */
static __always_inline int lookup_plain_rules(struct host_context *host, __u32 slot)
{
	copy_words(&host->other, &host->key, sizeof(host->other));
	host->other.local_port = host->flow.port;
	if (host->is_forged) /* only a guard for all addresses applies */
		__builtin_memset(&host->other.remote.byte[12], 0, 4);
	if (host->is_forged && host->packet.family == 6)
		host->other.remote = (struct address){};
	return lookup_host_flow(&host->decision, &host->other, slot, host->flow.direction);
}

/* Evaluate `host->flow` for the located peer under the policy in `slot`; returns 0 or a verdict. */
static __always_inline int evaluate_host_flow(struct host_context *host, __u32 slot, __u32 user)
{
	struct policy_result *result = &host->decision.result;
	struct host_flow *flow = &host->flow;
	struct dns_context *dns;
	__u32 cookie = 0;

	lookup_plain_rules(host, slot);
	if (flow->direction == POLICY_INGRESS)
		return result->verdict;
	if (host->key.protocol == IPPROTO_UDP)
		flow->kind = observes_dns && host->key.remote_port == bpf_htons(DNS_PORT)
				 ? HOST_FLOW_DNS
				 : HOST_FLOW_PLAIN;
	if (!host->decision.query.version.has_names || !(dns = dns_context(user)))
		return result->verdict;
	dns->query = host->decision.query;
	if (find_dns_rules(dns) && can_inspect_host(host)) {
		flow->kind = HOST_FLOW_DNS;
		cookie = cookie_of_pattern(dns, 0);
	} else if (!result->is_final && is_external_identity(dns->query.identity)) {
		collect_host_names(host, dns);
		cookie = match_host_names(host, dns);
	}
	if (cookie && result->is_default)
		allow_by_rule(result, cookie, dns->rules.match);
	return result->verdict;
}
