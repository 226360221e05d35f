/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Adoption: an observed answer counts for toFQDNs if the pod's current policy would allow the same
 * lookup and trust its answer. This is decided whenever a flow is evaluated, so it takes effect
 * atomically with the policy. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/dns/name_lookup.h"
#include "lib/dns/rules.h"
#include "lib/dns/server.h"
#include "lib/lookup/policy.h"
#include "lib/scratch/dns.h"

/* Find the DNS rules for the server of `dns->name_id`; returns false if there is none. */
static __always_inline bool find_server_rules(struct dns_context *dns)
{
	return identify_server(dns) && find_dns_rules(dns);
}

/* Return true if the policy of `dns->query` adopts the observed name `dns->name_id`. */
static __always_inline bool is_adopted(struct dns_context *dns)
{
	if (!find_server_rules(dns))
		return false;
	dns->plain = (struct policy_result){};
	if (!lookup_policy(&dns->query, &dns->plain, NULL))
		return true;
	return dns->plain.is_default && load_name(dns) && match_name(dns);
}

/* Reject a candidate if it is an observed name that is not adopted. Mark it if its server has
 * become an administrator's resolver. */
static long check_candidate(__u32 index, struct dns_loop *loop)
{
	struct dns_context *dns = loop->dns;

	select_candidate(dns, index);
	if (dns->pod.is_trusted && !find_server_rules(dns))
		return LOOP_CONTINUE;
	if (!dns->pod.is_trusted && !is_adopted(dns))
		dns->candidates.id[bounded(index, DNS_SEARCH_NAMES)] = 0;
	else if (dns->is_admin_resolver)
		dns->candidates.id[bounded(index, DNS_SEARCH_NAMES)] |= ADOPTED_FROM_RESOLVER;
	return LOOP_CONTINUE;
}
