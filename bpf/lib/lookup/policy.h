/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Policy lookup: the verdict of one slot's policy on one peer, protocol and port. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/barrier.h"
#include "lib/base/drop_reasons.h"
#include "lib/lookup/cluster.h"
#include "maps/event.h"
#include "maps/identity.h"
#include "maps/policy.h"

struct policy_query {
	struct policy_version version;
	__u32 identity; /* the peer's identity */
	__u16 slot;
	__be16 port;
	__u8 protocol;
	__u8 direction; /* enum policy_direction */
	__u8 is_audited;
	__u8 is_ipv6;
};

/* How a lookup has ended if no rule decides. DNS, toFQDNs and HTTP rules may still allow the flow.
 *
 * An audited default deny is the entry with `audit` for the wildcard and SHAPE_ANY. Any other entry
 * with PRECEDENCE_AUDITED_DEFAULT marks the flows of an audited deny rule. */
enum default_deny {
	DEFAULT_DENY = 1,
	DEFAULT_DENY_MARKED = 2, /* reported as audited if one of those rules allows it */
};

struct policy_result {
	__s16 verdict;      /* 0 or a negated drop reason */
	__u16 domain_names; /* see TIER_NAMES */
	__u32 cookie;
	__u8 audited;
	__u8 is_final;   /* the entry has the precedence of a deny rule, which nothing overrules */
	__u8 is_default; /* enum default_deny; 0: a rule decides */
	__u8 match;      /* MATCH_SHAPE and MATCH_PEER of enum match_bits */
};

/* A condition on a policy_result, which authenticate() checks. */
struct policy_auth {
	__u8 is_required; /* the verdict holds only for an authenticated peer */
	__u8 is_audited;  /* other peers are reported instead of dropped */
};

static __always_inline __u32 policy_epoch(void)
{
	__u32 zero = 0, *epoch = bpf_map_lookup_elem(&cilia_policy_epoch, &zero);

	return epoch ? *(volatile __u32 *)epoch : 0;
}

/* Read the version of a slot that is enforced at `epoch`. Returns false if there is none, which
 * means deny.
 *
 * The agent completes a switch by copying `next` to `current`, and only then clears the slot's
 * `epoch`. That member is therefore read first. A reader that still sees it set takes `next`. A
 * reader that sees 0 finds the same version in `current`. */
static __always_inline bool version_at(__u32 index, __u32 epoch, struct policy_version *version)
{
	const struct policy_slot *slot = bpf_map_lookup_elem(&cilia_policy_slots, &index);
	__u32 due;

	if (!slot || !index)
		return false;
	cpu_barrier(); /* the agent stores the slot's members before cilia_policy_epoch */
	due = *(const volatile __u32 *)&slot->epoch;
	cpu_barrier();
	*(__u64 *)version =
	    *(const volatile __u64 *)(due && epoch >= due ? &slot->next : &slot->current);
	return version->revision;
}

static __always_inline const struct policy_entry *find_entry(struct policy_key *key, __u32 identity)
{
	key->identity = identity;
	return bpf_map_lookup_elem(&cilia_policy, key);
}

/* The longest matches so far: `exact` for the peer's identity, and `any` for the wildcard. */
struct policy_matches {
	const struct policy_entry *exact;
	const struct policy_entry *any;
	__u8 exact_shape;
	__u8 any_shape;
	bool is_any_longer;
};

/* Probe one shape for the matches that are still missing; returns true if both are now found. */
static __always_inline bool probe(struct policy_matches *found, struct policy_key *key,
				  __u32 identity, __u8 shape)
{
	key->shape = shape;
	if (!found->exact) {
		found->exact_shape = shape;
		found->exact = find_entry(key, identity);
	}
	if (!found->any) {
		found->any_shape = shape;
		found->any = find_entry(key, 0);
		found->is_any_longer = found->any && !found->exact;
	}
	return found->exact && found->any;
}

/* Probe SHAPE_PORT without the wildcard, for a direction that has no wildcard entries. Nearly all
 * entries have this shape. The same shortcut for the other shapes would save little, and would give
 * the verifier a third more states to check. */
static __always_inline bool probe_named(struct policy_matches *found, struct policy_key *key,
					__u32 identity)
{
	key->shape = found->exact_shape = SHAPE_PORT;
	found->exact = find_entry(key, identity);
	return found->exact;
}

/* Return true if the entries for every pod apply to a pod of the local cluster. Overwrites `key`.
 */
static __always_inline bool is_in_shared_set(struct policy_key *key, __u32 identity)
{
	const struct policy_entry *entry = find_entry(key, PEER_SET_SHARED);

	if (!entry || !entry->precedence)
		return true;
	key->slot = entry->precedence >> 1;
	key->set = entry->precedence & 1;
	key->direction = POLICY_INGRESS;
	entry = find_entry(key, 1U << 31 | identity / 64);
	return entry && (identity & 32 ? entry->cookie : entry->precedence) >> identity % 32 & 1;
}

/* Return the ID under which a peer's entries are stored: its identity, or the ID of its peer set. A
 * pod without a SHAPE_ANY entry uses the entries for all pods of its cluster.
 *
 * The function is global so that the verifier checks the caller's probes once, not once for each
 * return statement here. */
__noinline __u32 policy_peer_id(const struct policy_query *query)
{
	struct policy_key key = {.shape = SHAPE_ANY};
	const struct policy_entry *entry;
	bool has_members, has_every_pod;
	__u32 unknown;

	if (!query)
		return IDENTITY_UNKNOWN;
	key.slot = query->slot;
	key.set = query->version.set;
	key.direction = query->direction;
	has_members = query->version.shapes & 1 << SHAPE_ANY;
	has_every_pod = query->version.every_pod >> query->direction & 1;
	entry = has_members ? find_entry(&key, query->identity) : NULL;
	if (entry)
		return entry->is_member ? entry->cookie : query->identity;
	if (!is_pod(query->identity) || !(has_members || has_every_pod))
		return query->identity;
	unknown = unknown_pod_of(query->identity);
	if (unknown == IDENTITY_POD)
		return has_every_pod && is_in_shared_set(&key, query->identity) ? PEER_SET_EVERY_POD
										: query->identity;
	entry = has_members ? find_entry(&key, unknown) : NULL;
	return entry && entry->is_member ? entry->cookie : query->identity;
}

static __always_inline void find_matches(const struct policy_query *query,
					 struct policy_matches *found)
{
	bool has_sets = query->version.shapes & 1 << SHAPE_ANY || query->version.every_pod;
	__u32 identity = has_sets ? policy_peer_id(query) : query->identity;
	struct policy_key key = {
	    .slot = query->slot,
	    .set = query->version.set,
	    .direction = query->direction,
	    .port = query->port,
	    .protocol = query->protocol,
	};
	bool is_named_only = query->version.named_only >> query->direction & 1;
	__u32 shapes = query->version.shapes;
	__u32 shape;

	if (shapes & 1 << SHAPE_PORT)
		if (is_named_only ? probe_named(found, &key, identity)
				  : probe(found, &key, identity, SHAPE_PORT))
			return;
	if (shapes >> 2 & (1 << (SHAPE_PORT - 2)) - 1) {
		for (shape = SHAPE_PORT - 1; shape > SHAPE_PROTOCOL; shape--) {
			if (!(shapes & 1 << shape))
				continue;
			key.port = query->port & bpf_htons(0xffff << (SHAPE_PORT - shape));
			if (probe(found, &key, identity, shape))
				return;
		}
	}
	key.port = 0;
	if (shapes & 1 << SHAPE_PROTOCOL && probe(found, &key, identity, SHAPE_PROTOCOL))
		return;
	key.protocol = 0;
	if (shapes & 1 << SHAPE_ANY)
		probe(found, &key, identity, SHAPE_ANY);
}

/* Return true if the wildcard's match wins. The higher precedence wins, then the longer match, then
 * the entry for the peer's identity. */
static __always_inline bool wildcard_wins(const struct policy_matches *found)
{
	if (!found->exact)
		return true;
	if (!found->any || found->exact->precedence == PRECEDENCE_DENY)
		return false;
	return found->any->precedence > found->exact->precedence ||
	       (found->any->precedence == found->exact->precedence && found->is_any_longer);
}

/* Correct `result` if the matching entry concerns authentication. Such entries have `deny` set, so
 * lookup_policy() first treats them as deny rules. */
static __always_inline void read_auth_entry(__u32 precedence, struct policy_result *result,
					    struct policy_auth *auth)
{
	if (precedence == PRECEDENCE_AUTH_FAILS) {
		result->is_final = true;
		result->verdict = result->audited ? 0 : -DROP_AUTH_REQUIRED;
	} else if (precedence == PRECEDENCE_AUTH || precedence == PRECEDENCE_AUDITED_AUTH ||
		   precedence == PRECEDENCE_AUTH_AUDITED_DENY) {
		if (auth)
			*auth = (struct policy_auth){true, result->audited};
		result->audited = precedence == PRECEDENCE_AUTH_AUDITED_DENY;
		result->verdict = 0;
	}
}

/* Return the entry for the query's address family, given the peer's entry with TIER_BY_FAMILY. */
static __always_inline const struct policy_entry *entry_of_family(const struct policy_query *query,
								  const struct policy_entry *entry)
{
	__u32 peer = policy_peer_id(query);
	struct policy_key key = {
	    .slot = query->slot,
	    .set = query->version.set,
	    .direction = query->direction,
	    .port = bpf_htons((entry->precedence & TIER_NAMES) >> 7 | query->is_ipv6),
	    .protocol = FAMILY_RULE_PROTOCOL,
	    .shape = SHAPE_PROTOCOL,
	};

	return find_entry(&key, peer) ?: entry;
}

/* Fill in `result` from an entry with enum tier_bits; returns its enum policy_precedence. */
static __always_inline __u32 read_tier_entry(const struct policy_entry *entry,
					     struct policy_result *result)
{
	__u32 bits = entry->precedence, precedence = bits | PRECEDENCE_AUDITED_DEFAULT;

	result->domain_names = (bits & TIER_NAMES) >> 8;
	if (precedence == PRECEDENCE_AUDITED_DEFAULT) {
		result->is_default = bits & TIER_UNMARKED ? DEFAULT_DENY : DEFAULT_DENY_MARKED;
		if (!(bits & TIER_BY_RULE))
			result->verdict = -DROP_POLICY_DENIED;
	}
	return precedence;
}

/* Replace a default verdict by that of a DNS, toFQDNs or HTTP rule that allows the flow. */
static __always_inline void allow_by_rule(struct policy_result *result, __u32 cookie, __u8 match)
{
	if (result->is_default == DEFAULT_DENY_MARKED)
		*result = (struct policy_result){
		    .cookie = result->cookie, .audited = true, .match = match};
	else
		*result = (struct policy_result){.cookie = cookie, .match = match};
}

/* Look up a policy and fill in `result`; returns the verdict, which is 0 to allow. `auth` is
 * NULL if the peer needs no check: it is this node, or its flow is already allowed. */
__noinline int lookup_policy(const struct policy_query *query, struct policy_result *result,
			     struct policy_auth *auth)
{
	struct policy_matches found = {};
	const struct policy_entry *entry;
	__u32 precedence = 0;
	bool is_audited;

	if (!query || !result)
		return -DROP_POLICY_NOT_READY;
	is_audited = query->is_audited || query->version.audit;
	find_matches(query, &found);
	if (wildcard_wins(&found)) {
		entry = found.any;
		result->match = found.any_shape;
	} else {
		entry = found.exact;
		result->match = found.exact_shape | MATCH_PEER;
	}
	/* `match` must be read from memory below. A branch on the shapes themselves makes the
	 * verifier of Linux 6.1 check the probes again for each pair of shapes. */
	barrier();
	result->verdict = -DROP_POLICY_DENIED;
	result->is_default = DEFAULT_DENY;
	if (entry) {
		if ((entry->precedence & (TIER_MASK | TIER_BY_FAMILY)) ==
		    (TIER_ENTRY | TIER_BY_FAMILY))
			entry = entry_of_family(query, entry);
		precedence = entry->precedence;
		result->is_default = entry->deny && precedence == PRECEDENCE_AUDITED_DEFAULT;
		result->cookie = entry->cookie;
		if (!result->is_default)
			result->verdict = entry->deny ? -DROP_DENIED_BY_RULE : 0;
		else if (result->match != SHAPE_ANY || !entry->audit)
			result->is_default = DEFAULT_DENY_MARKED;
		if ((precedence & TIER_MASK) == TIER_ENTRY)
			precedence = read_tier_entry(entry, result);
		result->is_final = precedence == PRECEDENCE_DENY;
		is_audited |= entry->audit;
	}
	if (result->verdict == -DROP_POLICY_DENIED)
		result->match = MATCH_NO_RULE;
	result->audited = result->verdict && is_audited;
	if (result->audited)
		result->verdict = 0;
	if (entry && entry->deny)
		read_auth_entry(precedence, result, auth);
	return result->verdict;
}
