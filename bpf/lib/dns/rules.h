/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Finds the DNS and toFQDNs rules of a policy, and matches names against their patterns
 * (maps/dns_pattern.h). */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/lookup/policy.h"
#include "lib/scratch/dns.h"
#include "maps/dns_pattern.h"
#include "maps/event.h"
#include "maps/policy.h"

static __always_inline struct policy_key egress_key(const struct policy_query *query)
{
	return (struct policy_key){
	    .slot = query->slot, .set = query->version.set, .direction = POLICY_EGRESS};
}

/* Look up the policy entry for `key` and `peer`, and append it to `rules` if it exists. */
static __always_inline void add_rule(struct name_rules *rules, struct policy_key *key, __u32 peer)
{
	const struct policy_entry *entry = find_entry(key, peer);
	__u64 index;

	if (!entry)
		return;
	index = bounded(rules->count++, SHAPES);
	rules->automaton[index] = (__u64)entry->precedence << 32 | entry->cookie;
	rules->matches[index] = key->shape | (peer ? MATCH_PEER : 0);
}

/* Find the DNS rules for the server and port of `dns->query`; returns their number. */
__noinline __u32 find_dns_rules(struct dns_context *dns)
{
	const struct policy_query *query;
	struct policy_key key;
	__u32 others;

	if (!dns)
		return 0;
	query = &dns->query;
	dns->rules.count = dns->is_admin_resolver = 0;
	if (!query->version.has_names ||
	    (query->protocol != IPPROTO_UDP && query->protocol != IPPROTO_TCP))
		return 0;
	key = egress_key(query);
	key.protocol = query->protocol == IPPROTO_UDP ? PROTOCOL_DNS_UDP : PROTOCOL_DNS_TCP;
	key.port = query->port;
	key.shape = SHAPE_PORT;
	add_rule(&dns->rules, &key, policy_peer_id(query));
	if (!(query->version.named_only >> POLICY_EGRESS & 1))
		add_rule(&dns->rules, &key, 0);
	if (query->port == bpf_htons(DNS_PORT)) { /* last, because this rule has no cookie */
		others = dns->rules.count;
		key.protocol = PROTOCOL_DNS_TCP;
		key.shape = SHAPE_PROTOCOL;
		add_rule(&dns->rules, &key, policy_peer_id(query));
		dns->is_admin_resolver = dns->rules.count - others;
	}
	return dns->rules.count;
}

/* Find a list of domainNames (TIER_NAMES) for the peer of `dns->query`; returns 0 without one. */
__noinline __u32 find_domain_names(struct dns_context *dns, __u32 number)
{
	struct policy_key key;

	if (!dns)
		return 0;
	dns->rules.count = 0;
	key = egress_key(&dns->query);
	key.protocol = PROTOCOL_DNS_UDP;
	key.port = bpf_htons(number);
	key.shape = SHAPE_PROTOCOL;
	add_rule(&dns->rules, &key, policy_peer_id(&dns->query));
	add_rule(&dns->rules, &key, 0);
	return dns->rules.count;
}

static long probe_name_shape(__u32 masked_bits, struct dns_loop *loop)
{
	const struct policy_query *query = &loop->dns->query;
	__u32 shape = SHAPE_PORT - masked_bits;
	struct policy_key key;

	if (!(query->version.shapes >> shape & 1))
		return LOOP_CONTINUE;
	key = egress_key(query);
	key.shape = shape;
	key.protocol = shape == SHAPE_ANY ? 0 : query->protocol;
	key.port = query->port & bpf_htons(0xffffULL << masked_bits);
	add_rule(&loop->dns->rules, &key, PEER_BY_NAME);
	return LOOP_CONTINUE;
}

/* Find the toFQDNs rules for the protocol and port of `dns->query`; returns their number. */
__noinline __u32 find_fqdn_rules(struct dns_context *dns)
{
	struct dns_loop loop;

	if (!dns)
		return 0;
	loop.dns = dns;
	dns->rules.count = 0;
	bpf_loop(SHAPES, probe_name_shape, &loop, 0);
	return dns->rules.count;
}

/* Maps each character of a struct dns_text to its input symbol for the automata. */
/* clang-format off */
static const __u8 SYMBOLS[128] = {
	['a'] = 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25,
	['0'] = 26, 27, 28, 29, 30, 31, 32, 33, 34, 35,
	['-'] = 36, ['_'] = 37, ['.'] = 38, ['?'] = 39,
};
/* clang-format on */

/* Advance the current automaton until it leaves its current page of states. If it rejects the name,
 * the next call starts its next part or, after the last part, the next rule's automaton. */
static long run_automaton(__u32 step, struct dns_loop *loop)
{
	struct dns_context *dns = loop->dns;
	struct name_rules *rules = &dns->rules;
	const struct dns_state *page;
	struct automaton_key key;
	__u32 number;

	(void)step;
	if (!rules->state) {
		if (!rules->parts++) {
			if (rules->started >= rules->count)
				return LOOP_BREAK;
			rules->running = rules->automaton[bounded(rules->started++, SHAPES)];
		}
		rules->unread = dns->name_length;
		rules->state = 1;
	}
	number = rules->state / AUTOMATON_PAGE_STATES;
	key = (struct automaton_key){rules->running,
				     (rules->parts - 1) * AUTOMATON_PART_PAGES + number, 0};
	page = bpf_map_lookup_elem(&cilia_dns_states, &key);
	if (!page) {
		rules->state = rules->parts = 0;
		return LOOP_CONTINUE;
	}
#pragma nounroll
	for (int i = 0; i < AUTOMATON_PAGE_STATES; i++) {
		__u64 index = rules->state - number * AUTOMATON_PAGE_STATES, symbol;

		barrier_var(index);
		if (index >= AUTOMATON_PAGE_STATES)
			break;
		if (!rules->unread) {
			rules->state = 0;
			rules->pattern |= page[index].pattern;
			if (rules->pattern && !rules->unites)
				return LOOP_BREAK;
			break;
		}
		symbol = SYMBOLS[dns->name.byte[bounded(--rules->unread, sizeof(dns->name))] %
				 sizeof(SYMBOLS)];
		barrier_var(symbol);
		if (symbol >= AUTOMATON_SYMBOLS)
			return LOOP_BREAK;
		rules->state = page[index].next[symbol];
		barrier();
	}
	return LOOP_CONTINUE;
}

static long probe_pattern(__u32 index, struct dns_loop *loop)
{
	struct name_rules *rules = &loop->dns->rules;
	struct automaton_key key = {rules->automaton[bounded(index, SHAPES)], rules->pattern, 0};
	const __u32 *cookie = bpf_map_lookup_elem(&cilia_dns_patterns, &key);

	if (!cookie)
		return LOOP_CONTINUE;
	rules->cookie = *cookie;
	rules->match = rules->matches[bounded(index, SHAPES)];
	return LOOP_BREAK;
}

/* Return the cookie of the first rule in `dns->rules` that contains the pattern with this hash, or
 * 0 if none does. The hash 0 matches every rule. */
__noinline __u32 cookie_of_pattern(struct dns_context *dns, __u32 pattern)
{
	struct dns_loop loop;

	if (!dns)
		return 0;
	loop.dns = dns;
	dns->rules.pattern = pattern;
	dns->rules.cookie = 0;
	bpf_loop(dns->rules.count, probe_pattern, &loop, 0);
	return dns->rules.cookie;
}

/* Run the automata of `dns->rules` on `dns->name`. Returns the hash of a matching pattern or, with
 * `unites`, a bit for each matching toFQDNs list of HTTP or TLS rules. 0: nothing matches. */
static __always_inline __u32 run_automata(struct dns_loop *loop, bool unites)
{
	struct name_rules *rules = &loop->dns->rules;

	rules->state = rules->started = rules->parts = rules->pattern = 0;
	rules->unites = unites;
	bpf_loop(SHAPES * AUTOMATON_PARTS * sizeof(struct dns_text), run_automaton, loop, 0);
	return rules->pattern;
}

/* Match `dns->name` against `dns->rules`; returns the hash of a matching pattern, or 0. */
__noinline __u32 match_name(struct dns_context *dns)
{
	struct dns_loop loop;

	if (!dns)
		return 0;
	loop.dns = dns;
	return run_automata(&loop, false);
}
