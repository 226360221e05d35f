/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The names that the host may look up at a guarded resolver despite its DNS rules.
 *
 * cilia_host_guards has each name as a chain of 16-byte parts, padded with at least one zero. An
 * entry's value is the `port` of the next part. A hash would let a process choose a collision. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/dns/parse.h"
#include "lib/scratch/dns.h"
#include "maps/host_firewall.h"

/* Return true if `dns->name` is the name of a server that the node needs. */
__noinline bool is_guarded_name(const struct dns_context *dns)
{
	struct host_guard_key key = {.prefixlen = HOST_GUARD_BITS + 128, .peer = GUARD_PEER_NAME};
	const __u32 *next;

	if (!dns)
		return false;
#pragma nounroll
	for (__u32 i = 0; i < sizeof(dns->name) / sizeof(key.address); i++) {
		key.address = ((const struct address *)&dns->name)[i];
		next = bpf_map_lookup_elem(&cilia_host_guards, &key);
		if (!next)
			return false;
		if (!key.address.byte[sizeof(key.address) - 1])
			return true;
		key.port = bpf_htons(*next);
	}
	return false;
}

/* Exempt the loaded message of a guarded flow from policy, unless a DNS rule selects the resolver
 * and the message asks for a name that is not guarded. */
static __always_inline void apply_dns_guard(struct dns_context *dns, bool is_query)
{
	if (!is_query || !dns->pod.is_trusted ||
	    (!dns->message.is_partial && parse_question(dns, false) && is_guarded_name(dns)))
		dns->plain = (struct policy_result){};
}
