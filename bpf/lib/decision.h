/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Decision about a flow while it is made, in a room per CPU that the stack hasn't. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "lib/event.h"
#include "lib/frontend.h"
#include "lib/locate.h"
#include "lib/policy.h"
#include "lib/rewrite.h"
#include "maps/conntrack.h"

struct decision {
	struct location source;
	struct location destination;
	struct policy_query query;
	struct policy_answer answer;
	struct findings findings; /* for the report */
	__u32 changes; /* changes of both addresses' owners, read before these were located */
	__u32 generation;
	__u32 word;      /* as in struct scratch */
	__u8 initiator;  /* side of the flow */
	__u8 state;      /* that the flow keeps or gets, enum ct_state */
	__u8 event;      /* enum event_kind of its report; 0: as before, and no trace is due */
	__u8 is_general; /* it holds for whatever its sender begins alike (lib/precedent.h) */
};

/* Packet of a pod to a service, on the long way (lib/service.h). */
struct visit {
	struct choice choice;
	struct ct6_key front; /* key of either family */
	__u32 from;           /* client's side of it */
	__u32 word;           /* as in struct scratch */
	__be16 client_port;   /* that the backend sees */
	__u8 aside;           /* CT_ASIDE or 0 */
	__u8 has_front;
	__u8 is_stamped; /* nothing has changed since the front was written */
	__u8 is_chosen;  /* the backend was chosen for this packet */
	__u8 pad[2];
};

/* Room to decide in. Programs of one CPU don't interrupt each other. */
struct scratch {
	struct ct_entry entry;
	struct ct6_key key; /* key of either family */
	__u32 from;         /* side that sent the packet */
	__u32 word;         /* cilia_change, read before anything else */
	struct visit visit;
	struct packet frame; /* a translated packet as it came */
	struct rewrite end;  /* one of its ends */
	struct decision decision;
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct scratch);
} cilia_scratch SEC(".maps");

static __always_inline struct scratch *scratch(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&cilia_scratch, &zero);
}
