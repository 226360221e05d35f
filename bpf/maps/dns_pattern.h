/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Name patterns of policies, compiled to automata (cilia/model/dns/automaton.py).
 *
 * DNS and toFQDNs rules are egress entries in cilia_policy, so they change atomically with the rest
 * of a policy. Their keys match no packet, so the programs of a release without such rules ignore
 * them:
 *
 *   toFQDNs     identity PEER_BY_NAME, with the rule's protocol and port
 *   rules.dns   the server's identity and port, with PROTOCOL_DNS_UDP or PROTOCOL_DNS_TCP
 *
 * Only the answers of an administrator's resolver count for domainNames. Such a server has a DNS
 * rule that matches no name, with PROTOCOL_DNS_TCP, SHAPE_PROTOCOL and port 53. It covers UDP too.
 *
 * `precedence` and `cookie` of such an entry are the upper and lower half of an automaton's ID. The
 * ID is a hash of the patterns, so an automaton never changes, and equal rules share one.
 *
 * Writer: the agent, before the entries that refer to them. Readers: the DNS stage for each query,
 * and the policy stage for a first packet to the world. Lifetime: pinned; outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

enum name_rule {
	PROTOCOL_DNS_UDP = 43, /* IPv6 extension headers, which the parser never reports */
	PROTOCOL_DNS_TCP = 44,
	PEER_BY_NAME = 253, /* never used as an identity */
};

enum automaton_limit {
	AUTOMATON_PAGE_STATES = 11, /* a page then fills a 1 KiB allocation */
	AUTOMATON_SYMBOLS = 40,     /* a to z, 0 to 9, '-', '_', '.', and any other byte */
	AUTOMATON_PARTS = 256,
	AUTOMATON_PART_PAGES = 65536, /* the pages of part n are numbered from n times this */
};

/* An automaton has one or more parts, each for some of its patterns. Each part reads a name
 * backwards, starting in its state 1. State 0 never matches. */
struct dns_state {
	__u16 next[AUTOMATON_SYMBOLS];
	__u32 pattern; /* hash of a pattern that matches a name that ends here; 0: none */
};

struct dns_state_page {
	__u8 byte[AUTOMATON_PAGE_STATES * sizeof(struct dns_state)];
};

struct automaton_key {
	__u64 automaton;
	__u32 part; /* cilia_dns_states: the page; cilia_dns_patterns: the pattern's hash */
	__u32 pad;
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 32768);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct automaton_key);
	__type(value, struct dns_state_page);
} cilia_dns_states SEC(".maps");

/* Maps an automaton and a pattern's hash to the cookie of the policy that contains the pattern. The
 * hash 0 maps to the cookie of any one of the automaton's policies. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 32768);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct automaton_key);
	__type(value, __u32);
} cilia_dns_patterns SEC(".maps");
