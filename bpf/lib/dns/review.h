/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The agent's requests about a pod's DNS caches; see struct dns_review. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/barrier.h"
#include "lib/dns/name_lookup.h"
#include "lib/dns/server.h"
#include "lib/dns/use.h"
#include "lib/lookup/host.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/policy.h"
#include "lib/scratch/dns.h"
#include "maps/dns_use.h"

/* Read a request and its pod's policy; returns false if the pod is unknown. */
__noinline bool begin_review(struct __sk_buff *ctx, struct dns_context *dns)
{
	struct dns_review review;
	struct location pod = {};

	if (!dns || bpf_skb_load_bytes(ctx, 0, &review, sizeof(review)) ||
	    !locate_dns_client(&review.pod, &pod))
		return false;
	begin_lookup(dns, pod.ifindex, &review.peer, true);
	dns->name_id = review.name;
	dns->query = (struct policy_query){.slot = pod.policy_slot,
					   .direction = POLICY_EGRESS,
					   .is_audited = pod.flags & ENDPOINT_AUDIT};
	version_at(pod.policy_slot, policy_epoch(), &dns->query.version);
	cpu_barrier();
	return true;
}

static long keep_found(__u32 index, struct dns_loop *loop)
{
	struct dns_context *dns = loop->dns;

	select_candidate(dns, index);
	keep_candidate(dns, index, false);
	identify_server(dns); /* fills in the generation of a server pod */
	return LOOP_CONTINUE;
}

/* Keep `dns->address` and its names, because the pod has a flow to it; returns their number. Under
 * rules about names, a flow that another rule allows does not revive an expired address. */
static __always_inline __u32 keep_names(struct dns_context *dns)
{
	struct dns_loop loop = {dns, NULL};

	if (dns->query.version.has_names)
		dns->candidates.valid_at[false] = last_sweep();
	dns->candidates.extend_to = end_of_grace(dns);
	find_names(&loop, true);
	find_names(&loop, false);
	bpf_loop(dns->candidates.count, keep_found, &loop, 0);
	return dns->candidates.count;
}
