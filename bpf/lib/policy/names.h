/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Egress rules about names: DNS rules, and toFQDNs. They apply only where no other entry decides,
 * so deny rules win. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/dns/context.h"
#include "lib/dns/proxy.h"
#include "lib/dns/recall.h"
#include "lib/dns/rules.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/policy.h"
#include "lib/policy/decision.h"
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

/* Return the cookie of a policy that allows a flow to `dns->address` by name, or 0.
 *
 * An existing flow stays allowed after its address has expired from the DNS cache, as long as the
 * pattern that allowed it exists, or another pattern matches its name. */
static __always_inline __u32 allow_by_name(struct dns_context *dns, struct flow_name *name)
{
	if (name->pattern && cookie_of_pattern(dns, name->pattern))
		return dns->rules.cookie;
	dns->now_ns = bpf_ktime_get_coarse_ns();
	dns->candidate[0] = name->id;
	dns->candidates = name->id != 0;
	find_names(dns);
#pragma nounroll
	for (__u32 i = 0; i < MAX_CANDIDATES && i < dns->candidates; i++) {
		dns->name_id = dns->candidate[bounded(i, MAX_CANDIDATES)];
		if (load_name(dns) && match_name(dns)) {
			*name = (struct flow_name){dns->name_id, dns->rules.pattern, 0};
			keep_name(dns);
			return cookie_of_pattern(dns, name->pattern);
		}
	}
	return 0;
}

/* Apply DNS and toFQDNs rules to the `result` of an egress lookup for the pod behind `ifindex`.
 * `address` is the peer's address, or NULL if the peer is a backend of a service. */
__noinline int evaluate_names(const struct policy_query *query, struct decision *decision,
			      struct policy_result *result, const struct address *address,
			      __u32 ifindex)
{
	struct dns_context *dns = dns_context(DNS_FOR_PACKETS);
	__u32 cookie = 0;

	if (!dns || !query || !decision || !result)
		return 0;
	dns->query = *query;
	dns->pod = (struct dns_set_key){.ifindex = ifindex, .is_trusted = true};
	if (find_dns_rules(dns) && can_inspect(&dns->query, decision, result)) {
		decision->state |= CT_DNS;
		cookie = cookie_of_pattern(dns, 0);
	} else if (!result->is_final && address && is_external_identity(dns->query.identity) &&
		   find_fqdn_rules(dns)) {
		/* Record the name even if another rule allows the flow, so that the flow continues
		 * if that rule is removed. */
		dns->address = *address;
		decision->depends_on_names = true;
		cookie = allow_by_name(dns, &decision->name);
	}
	if (cookie && result->is_default)
		*result = (struct policy_result){.cookie = cookie, .match = dns->rules.match};
	return 0;
}
