/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* HTTP and TLS rules: the choice of Envoy's listener for a connection (maps/http_proxy.h). Deny
 * rules win. Other allow rules lift the restrictions, but the connection still passes Envoy. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/packet.h"
#include "lib/dns/name_lookup.h"
#include "lib/dns/rules.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/policy.h"
#include "lib/policy/authentication.h"
#include "lib/policy/decision.h"
#include "lib/scratch/dns.h"
#include "maps/conntrack.h"
#include "maps/endpoint.h"
#include "maps/http_proxy.h"

/* Copy the entry of `peer` with one shape to `decision->proxy`; returns false if there is none. */
__noinline bool probe_proxy_rule(const struct policy_query *query, struct decision *decision,
				 __u32 peer, __u32 shape)
{
	struct policy_key key = {.protocol = PROXY_RULE_PROTOCOL, .shape = shape};
	const struct policy_entry *entry;

	if (!query || !decision)
		return false;
	key.slot = query->slot;
	key.set = query->version.set;
	key.direction = query->direction;
	key.port = query->port & bpf_htons(0xffff << (SHAPE_PORT - shape));
	entry = find_entry(&key, peer);
	if (!entry)
		return false;
	decision->proxy.rule = *entry;
	decision->proxy.match = shape | (peer ? MATCH_PEER : 0);
	return true;
}

/* Find the HTTP or TLS entry for `peer` with the longest matching port prefix; returns false if
 * there is none. The loop is unrolled, because the verifier of Linux 6.1 rejects the code that the
 * compiler generates otherwise. */
__noinline bool find_proxy_rule(const struct policy_query *query, struct decision *decision,
				__u32 peer)
{
	if (!query)
		return false;
#pragma unroll
	for (__u32 shape = SHAPE_PORT; shape >= SHAPE_PROTOCOL; shape--)
		if (query->version.shapes >> shape & 1 &&
		    probe_proxy_rule(query, decision, peer, shape))
			return true;
	return false;
}

/* Return the automaton's value for a combination of name lists, or for another key; 0: none. */
static __always_inline __u32 value_of_lists(const struct dns_context *dns, __u32 lists)
{
	struct automaton_key key = {dns->rules.automaton[0], lists, 0};
	const __u32 *value = bpf_map_lookup_elem(&cilia_dns_patterns, &key);

	return value ? *value : 0;
}

/* Add the lists that match one name to `proxy->names`. */
__noinline int add_name_lists(struct dns_context *dns, struct proxy_decision *proxy, __u32 lists)
{
	if (!dns || !proxy || !lists)
		return 0;
	proxy->all_names |= lists;
	if (value_of_lists(dns, proxy->names | lists))
		proxy->names |= lists;
	else if (lists > proxy->names && value_of_lists(dns, lists))
		proxy->names = lists;
	return 0;
}

/* Return the listener for `proxy->names`, unless it lacks a matching rule with TLS or header
 * actions. Then only those rules apply or, if they have no listener either, nothing passes. */
__noinline __u32 protecting_listener(const struct dns_context *dns,
				     const struct proxy_decision *proxy)
{
	__u32 needed, listener;

	if (!dns || !proxy)
		return 0;
	needed = proxy->all_names & value_of_lists(dns, PROXY_RULE_PROTECTING);
	if (!(needed & ~proxy->names))
		return value_of_lists(dns, proxy->names);
	listener = value_of_lists(dns, needed);
	return listener ? listener : value_of_lists(dns, PROXY_RULE_CLOSING);
}

/* `loop->set` is the flow's struct proxy_decision. */
static long add_candidate_lists(__u32 index, struct dns_loop *loop)
{
	struct dns_context *dns = loop->dns;

	select_candidate(dns, index);
	if (!load_name(dns) || !run_automata(loop, true))
		return LOOP_CONTINUE;
	add_name_lists(dns, loop->set, dns->rules.pattern);
	keep_candidate(dns, index, true);
	return LOOP_CONTINUE;
}

/* Return the listener for the names in `dns->candidates`, or 0. An address with several names gets
 * the rules of all of them, as far as the agent has made listeners for such combinations. */
static __always_inline __u32 listener_by_names(struct dns_context *dns, struct decision *decision)
{
	struct dns_loop loop = {dns, &decision->proxy};

	decision->proxy.names = decision->proxy.all_names = 0;
	bpf_loop(dns->candidates.count, add_candidate_lists, &loop, 0);
	return protecting_listener(dns, &decision->proxy);
}

/* Resolve a rule whose listener depends on toFQDNs: replace the automaton ID in
 * `decision->proxy.rule` with a listener ID and its cookie. Returns false if no rule applies.
 *
 * An existing connection keeps its listener as long as the rule refers to that listener, even if
 * the address has expired from the DNS cache. Envoy's upstream connections need no cached address
 * either, because Envoy may reconnect long after the client's lookup. */
static __always_inline bool resolve_names(const struct policy_query *query,
					  struct decision *decision, const struct packet *packet)
{
	struct dns_context *dns = dns_context(DNS_FOR_PACKETS);
	struct policy_entry *rule = &decision->proxy.rule;

	if (!dns)
		return false;
	dns->rules.automaton[0] = (__u64)rule->precedence << 32 | rule->cookie;
	dns->rules.count = 1;
	if (query->direction != POLICY_EGRESS || !is_external_identity(query->identity) ||
	    (packet->translation && !(packet->translation & CT_DISPLACED)))
		dns->candidates.count = 0;
	if (is_external_identity(query->identity)) {
		decision->depends_on_names = true;
		rule->precedence = decision->proxy.is_upstream
				       ? PROXY_RULE_LISTENER
				       : decision->proxy.known_listener & ~PROXY_RULE_AUDITED;
		rule->cookie = rule->precedence ? cookie_of_pattern(dns, rule->precedence) : 0;
		if (rule->precedence && !rule->cookie) {
			rule->precedence ^= PROXY_RULE_OPEN;
			rule->cookie = cookie_of_pattern(dns, rule->precedence);
		}
		if (rule->cookie)
			return true;
	}
	rule->precedence = listener_by_names(dns, decision);
	rule->cookie = cookie_of_pattern(dns, rule->precedence);
	return rule->precedence;
}

/* Apply the HTTP and TLS rules of one end to the `result` of its policy lookup. The client is
 * evaluated first. If both ends have such rules, the server's rules apply to Envoy's upstream
 * connection. */
__noinline int evaluate_proxy(const struct policy_query *query, struct decision *decision,
			      struct policy_result *result, const struct packet *packet,
			      __u32 is_peer_source)
{
	const struct policy_entry *rule;
	bool is_accepted;
	__u32 listener;

	if (!query || !decision || !result || !packet || query->protocol != IPPROTO_TCP)
		return 0;
	if (decision->state & CT_DNS && result->is_default)
		return 0; /* it goes to the DNS proxy, so these rules cannot allow it */
	rule = &decision->proxy.rule;
	if (!find_proxy_rule(query, decision, policy_peer_id(query)) &&
	    !find_proxy_rule(query, decision, 0))
		return 0;
	if (!(rule->precedence & PROXY_RULE_LISTENER) && !resolve_names(query, decision, packet))
		return 0;
	listener = rule->precedence | (query->is_audited ? PROXY_RULE_AUDITED : 0);
	is_accepted = result->is_final && !result->audited; /* by the Admin tier */
	if (result->is_default || !result->cookie) {
		allow_by_rule(result, rule->cookie, decision->proxy.match);
		result->audited |= rule->audit && !rule->deny;
	} else if (!result->is_final || is_accepted) {
		listener = rule->precedence ^ PROXY_RULE_OPEN;
	}
	if (rule->deny && !is_accepted && query->identity != IDENTITY_HOST &&
	    !is_labelled_host(query->identity))
		authenticate(is_peer_source ? &decision->source : &decision->destination,
			     is_peer_source ? &packet->source : &packet->destination, result,
			     rule->audit | query->is_audited);
	if (result->verdict) /* the peer is not authenticated */
		result->cookie = rule->cookie;
	if (!decision->proxy.listener && !(decision->state & CT_DNS) &&
	    !(query->direction == POLICY_EGRESS && decision->proxy.is_upstream))
		decision->proxy.listener = listener;
	return 0;
}

/* Return true if HTTP and TLS rules must be checked after a lookup with this `result`: either no
 * rule matched, or the flow passes. A node that may reach its own pod is never redirected to Envoy.
 */
static __always_inline bool may_be_proxied(const struct policy_query *query,
					   const struct policy_result *result, bool is_from_host)
{
	return query->version.proxied >> query->direction & 1 &&
	       (result->is_default || (!result->verdict && !is_from_host));
}
