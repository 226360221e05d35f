/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The evaluation of one flow, while it is in progress. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/lookup/locate.h"
#include "lib/trace/event.h"
#include "maps/policy.h"

/* What to do with the entry of an evaluated flow. */
enum entry_store {
	ENTRY_NONE,
	ENTRY_INSERT,
	ENTRY_REPLACE,
};

/* The name by which toFQDNs has allowed a flow; all zero: none. */
struct flow_name {
	__u64 id;              /* see struct dns_name and OBSERVED_NAME */
	__u32 pattern;         /* hash of the pattern that matched it */
	__u32 by_domain_names; /* so the name came from an administrator's resolver */
};

_Static_assert(sizeof(struct flow_name) == sizeof(struct address), "it is stored as an address");

/* Whether and how a connection passes through Envoy. */
struct proxy_decision {
	__u32 listener;   /* ID of the listener that policy selects; 0: not sent to Envoy */
	__u8 is_upstream; /* Envoy opened the connection, under an egress rule */
	/* These four describe the previous entry. */
	__u8 was_accepted; /* Envoy is the responder */
	__u8 is_broken;
	__u32 home;           /* the listener that accepted the connection */
	__u32 known_listener; /* the listener whose rules it has */
	/* Working memory of evaluate_proxy(). */
	struct policy_entry rule;
	__u32 all_names; /* a bit for each rule that matches a name of the address */
	__u32 names;     /* as many of those bits as have a listener together */
	__u8 match;
};

struct decision {
	struct location source;
	struct location destination;
	__u32 generation; /* the flow's generation, without the key's tag; see generation_of() */
	__u8 initiator;   /* side that opened the flow */
	__u8 state;       /* enum ct_state that the entry gets */
	__u8 store;       /* enum entry_store */
	__u8 routed_hop;  /* enum next_hop_kind towards an end that the host's routes lead to */
	struct flow_name name;
	__u8 is_known;    /* the flow continues from an earlier entry */
	__u8 was_allowed; /* that entry was not denied */
	/* A DNS answer may allow the flow. Answers do not move the change counter, so a denial must
	 * not be cached. */
	__u8 depends_on_names;
	__u8 needs_adoption;    /* the evaluation has stopped for adopt_names() */
	__u32 adopted_revision; /* of the policy that adopt_names() has applied */
	struct proxy_decision proxy;
} __attribute__((aligned(8)));

/* Copy the identities and endpoints of the located ends into an event. */
static __always_inline void describe_ends(const struct decision *decision, struct event_info *info)
{
	info->identity[0] = decision->source.identity;
	info->identity[1] = decision->destination.identity;
	info->ifindex = decision->destination.ifindex;
	info->endpoint[0] = decision->source.endpoint;
	info->endpoint[1] = decision->destination.endpoint;
}
