/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Egress rules about names: DNS rules, and toFQDNs. They apply only where no other entry decides,
 * so deny rules win. A ClusterNetworkPolicy's domainNames instead overrule the entry that refers to
 * them. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/dns/adopt.h"
#include "lib/dns/name_lookup.h"
#include "lib/dns/proxy.h"
#include "lib/dns/rules.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/policy.h"
#include "lib/policy/decision.h"
#include "lib/scratch/dns.h"
#include "maps/address.h"
#include "maps/conntrack.h"

/* Return true if the messages of a flow under a DNS rule can be inspected. A TCP connection can be
 * inspected only if it has gone through the proxy from its start. If the proxy is not running, a
 * connection that is allowed even without the DNS rule passes uninspected. */
static __always_inline bool can_inspect(const struct policy_query *query,
					const struct decision *decision,
					const struct policy_result *result)
{
	if (query->protocol == IPPROTO_UDP || decision->state & CT_DNS)
		return true;
	return !decision->is_known && !(decision->state & CT_MIDWAY) &&
	       (result->verdict || find_proxy());
}

/* Find the names of a flow from the pod behind `ifindex` to an external `address`. They stay in the
 * packets' DNS context, for evaluate_names() and evaluate_proxy(). Returns false if some are
 * observed names, which adopt_names() must check first. */
__noinline bool lookup_names(const struct policy_query *query, struct decision *decision,
			     const struct address *address, __u32 ifindex)
{
	struct dns_context *dns = dns_context(DNS_FOR_PACKETS);
	struct dns_loop loop;

	if (!dns || !query || !decision || !address)
		return false;
	if (decision->adopted_revision == query->version.revision)
		return true;
	loop.dns = dns;
	dns->query = *query;
	begin_lookup(dns, ifindex, address, decision->was_allowed);
	if (decision->name.id)
		add_candidate(&dns->candidates, decision->name.id, ~0U);
	find_names(&loop, true);
	find_names(&loop, false);
	decision->needs_adoption = dns->candidates.observed != 0;
	return !decision->needs_adoption;
}

/* Reject the observed names of lookup_names() that the policy does not adopt. */
__noinline int adopt_names(struct decision *decision)
{
	struct dns_context *dns = dns_context(DNS_FOR_PACKETS);
	struct dns_loop loop;

	if (!dns || !decision)
		return 0;
	loop.dns = dns;
	decision->needs_adoption = false;
	decision->adopted_revision = dns->query.version.revision;
	bpf_loop(dns->candidates.count, check_candidate, &loop, 0);
	return 0;
}

static long match_candidate(__u32 index, struct dns_loop *loop)
{
	struct dns_context *dns = loop->dns;

	if (dns->candidates.for_domain_names && !is_from_admin_resolver(dns, index)) {
		dns->candidates.has_skipped = true;
		return LOOP_CONTINUE;
	}
	select_candidate(dns, index);
	if (!load_name(dns) || !run_automata(loop, false))
		return LOOP_CONTINUE;
	keep_candidate(dns, index, true);
	return LOOP_BREAK;
}

/* Return the cookie of a policy that allows a flow by one of `dns->candidates`, or 0.
 *
 * An existing flow stays allowed after its address has expired from the DNS cache, as long as the
 * pattern that allowed it exists, or another pattern matches its name. */
static __always_inline __u32 match_candidates(struct dns_context *dns, struct flow_name *name,
					      bool for_domain_names)
{
	struct dns_loop loop = {dns, NULL};

	if (name->pattern && (!for_domain_names || name->by_domain_names) &&
	    cookie_of_pattern(dns, name->pattern))
		return dns->rules.cookie;
	dns->rules.pattern = 0;
	dns->candidates.for_domain_names = for_domain_names;
	bpf_loop(dns->candidates.count, match_candidate, &loop, 0);
	if (!dns->rules.pattern)
		return 0;
	*name = (struct flow_name){dns->name_id | (dns->pod.is_trusted ? 0 : OBSERVED_NAME),
				   dns->rules.pattern, for_domain_names};
	return cookie_of_pattern(dns, name->pattern);
}

/* Apply toFQDNs rules, which take the names from every server under a DNS rule. */
static __always_inline __u32 allow_by_name(struct dns_context *dns, struct flow_name *name)
{
	return match_candidates(dns, name, false);
}

/* Accept a flow to one of the domainNames of `result`. Returns true if only they let it pass,
 * or if the evaluation must stop, so that adopt_names() can check the servers of older answers. */
__noinline bool accept_domain_names(const struct policy_query *query, struct decision *decision,
				    struct policy_result *result)
{
	struct dns_context *dns = dns_context(DNS_FOR_PACKETS);
	bool was_denied;
	__u32 cookie;

	if (!dns || !query || !decision || !result || !is_external_identity(query->identity))
		return false;
	dns->query = *query;
	decision->depends_on_names = true;
	if (!find_domain_names(dns, result->domain_names))
		return false;
	dns->candidates.has_skipped = false;
	cookie = match_candidates(dns, &decision->name, true);
	if (!cookie && dns->candidates.has_skipped &&
	    decision->adopted_revision != dns->query.version.revision) {
		decision->needs_adoption = true;
		*result = (struct policy_result){.verdict = -DROP_POLICY_NOT_READY};
		return true;
	}
	if (!cookie)
		return false;
	was_denied = result->verdict;
	*result = (struct policy_result){.cookie = cookie, .is_final = true, .match = MATCH_PEER};
	return was_denied;
}

/* Apply DNS and toFQDNs rules to the `result` of an egress lookup. A DNS rule without a cookie
 * allows nothing. It only makes the pod learn from the lookups that pass anyway.
 *
 * A TCP connection that only a DNS rule allows, and that is older than the rule, cannot enter the
 * proxy. It is reset, so that the resolver connects again at once. */
__noinline int evaluate_names(const struct policy_query *query, struct decision *decision,
			      struct policy_result *result, __u32 is_to_service)
{
	struct dns_context *dns = dns_context(DNS_FOR_PACKETS);
	__u32 cookie = 0;

	if (!dns || !query || !decision || !result)
		return 0;
	dns->query = *query;
	if (find_dns_rules(dns) && can_inspect(&dns->query, decision, result)) {
		cookie = cookie_of_pattern(dns, 0);
		if (cookie || !result->verdict)
			decision->state |= CT_DNS;
	}
	if (!cookie && !result->is_final && !is_to_service &&
	    is_external_identity(dns->query.identity) && find_fqdn_rules(dns)) {
		/* Record the name even if another rule allows the flow, so that the flow continues
		 * if that rule is removed. */
		decision->depends_on_names = true;
		cookie = allow_by_name(dns, &decision->name);
	}
	if (!cookie && result->verdict && result->is_default && query->protocol == IPPROTO_TCP &&
	    find_dns_rules(dns)) {
		cookie = cookie_of_pattern(dns, 0);
		if (cookie)
			decision->proxy.is_broken = true;
	}
	if (cookie && result->is_default)
		allow_by_rule(result, cookie, dns->rules.match);
	return 0;
}
