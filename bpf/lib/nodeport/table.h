/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Table of external flows: insertion, removal and eviction. A new flow can evict an existing one,
 * by eviction priority, so the table keeps working while the agent is down. */
#pragma once

#include <linux/bpf.h>
#include <linux/errno.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/copy.h"
#include "lib/base/drop_reasons.h"
#include "lib/lb/backend.h"
#include "lib/lb/frontend.h"
#include "lib/nat/mapping.h"
#include "lib/nodeport/flow.h"
#include "maps/external.h"
#include "maps/nat.h"
#include "maps/service.h"

#define CLOCK_STEPS 16

/* A CPU advances the clock hand by up to this many positions at a time, so that CPUs do not contend
 * for its cache line. In a small table it advances by one. A CPU that uses an old batch may evict
 * a half-open flow that another CPU has just stored, and its client then retransmits. */
#define MAX_CLOCK_BATCH        32
#define FLOWS_PER_BATCH_NUMBER 4096

/* Positions of the clock hand that a CPU has taken and not yet used. */
struct clock_batch {
	__u32 next;
	__u32 left;
};

/* State of one packet of an external flow. */
struct nodeport_context {
	struct nat_key key;         /* the packet's tuple */
	struct nat_key ends;        /* the tuple that it is translated to, or a key that is tried */
	struct external_flow fresh; /* a flow under construction */
	struct lb_selection selection;
	struct clock_batch batch; /* kept from one packet of this CPU to the next */
} __attribute__((aligned(8)));

static __always_inline bool is_relayed(const struct external_flow *flow)
{
	return flow->way == WAY_SNAT || flow->way == WAY_DSR;
}

static __always_inline void backend_of(const struct external_flow *flow, struct backend *backend)
{
	const struct nat_key *inner = &flow->inner;

	*backend =
	    (struct backend){flow->service, inner->local, inner->local_port, inner->protocol, 0};
	if (!is_relayed(flow))
		return;
	backend->address = inner->remote;
	backend->port = inner->remote_port;
}

static __always_inline void release_external_load(struct external_flow *flow)
{
	struct backend backend;

	if (!flow->is_load)
		return;
	flow->is_load = false;
	backend_of(flow, &backend);
	add_load(&backend, -1);
}

/* Delete one key of flow `number`. The flow's own copy of the key is invalidated, so that
 * is_same_key() fails on any CPU that is still reading the flow. */
static __always_inline void remove_key(struct nat_key *key, __u32 number)
{
	const __u32 *found = bpf_map_lookup_elem(&cilia_external_keys, key);

	if (found && *found == number)
		bpf_map_delete_elem(&cilia_external_keys, key);
	key->protocol = 0;
}

/* Remove the flow with this number, together with its keys and its share of the backend's load. */
__noinline int remove_external(__u32 number)
{
	struct external_flow *flow = bpf_map_lookup_elem(&cilia_external, &number);

	if (!flow)
		return 0;
	release_external_load(flow);
	remove_key(&flow->outer, number);
	remove_key(&flow->inner, number);
	return bpf_map_delete_elem(&cilia_external, &number);
}

/* Return the flow that has this key, or NULL. If a race has left the key without its flow, the key
 * is deleted. */
static __always_inline struct external_flow *flow_with_key(const struct nat_key *key)
{
	struct external_flow *flow = lookup_external(key);
	struct nat_key copy;

	if (flow && (is_same_key(&flow->outer, key) || is_same_key(&flow->inner, key)))
		return flow;
	copy = *key;
	bpf_map_delete_elem(&cilia_external_keys, &copy);
	return NULL;
}

/* Advance the clock hand, and give its position to `fresh` as its number, unless a verified flow
 * has that number. Returns true if the search can end, because the number is free or of low
 * priority. */
__noinline bool advance_clock_hand(struct external_flow *fresh, struct clock_batch *batch)
{
	__u32 number, size = external_flows / FLOWS_PER_BATCH_NUMBER;
	const struct external_flow *flow;
	enum eviction_priority priority;
	__u64 *hand = clock_hand();

	if (!fresh || !hand || !batch)
		return false;
	if (!batch->left || !*hand) { /* a hand of 0 means that there are no flows */
		batch->left = size > MAX_CLOCK_BATCH ? MAX_CLOCK_BATCH : size ?: 1;
		batch->next = __sync_fetch_and_add(hand, batch->left) % external_flows;
	}
	batch->left--;
	number = batch->next++ % external_flows;
	flow = bpf_map_lookup_elem(&cilia_external, &number);
	priority = flow ? priority_of(flow) : PRIORITY_LOW;
	if (priority != PRIORITY_VERIFIED)
		fresh->number = number;
	return priority == PRIORITY_LOW;
}

/* Store a flow under its number, then its keys. Returns 0, a verdict if nothing was stored, or
 * -EEXIST if the flow was stored but another CPU has inserted one of its keys meanwhile. */
__noinline int store_external(const struct external_flow *fresh)
{
	struct external_flow flow; /* a copy; see lookup_nat() */

	if (!fresh)
		return -DROP_CT_CREATE;
	copy_words(&flow, fresh, sizeof(flow));
	if (bpf_map_update_elem(&cilia_external, &flow.number, &flow, BPF_NOEXIST))
		return -DROP_CT_CREATE;
	if (flow.way != WAY_DSR &&
	    bpf_map_update_elem(&cilia_external_keys, &flow.inner, &flow.number, BPF_NOEXIST))
		return -EEXIST;
	if (flow.way != WAY_REMOTE_SNAT && !is_same_key(&flow.inner, &flow.outer) &&
	    bpf_map_update_elem(&cilia_external_keys, &flow.outer, &flow.number, BPF_NOEXIST))
		return -EEXIST;
	return 0;
}

/* Insert `np->fresh`, evicting a flow that is not verified if necessary; returns 0 or a verdict. If
 * two CPUs insert the same key at the same time, the later one drops its packet. */
static __always_inline int insert_external(struct nodeport_context *np)
{
	struct external_flow *flow = &np->fresh;
	int error;

	flow->number = external_flows;
	for (int i = 0; i < CLOCK_STEPS; i++)
		if (advance_clock_hand(flow, &np->batch))
			break;
	if (flow->number == external_flows)
		return -DROP_CT_CREATE;
	remove_external(flow->number);
	flow->last_seen = coarse_now();
	error = store_external(flow);
	if (error == -DROP_CT_CREATE)
		return error;
	if (flow->is_load)
		add_load(&np->selection.backend, 1);
	if (error) {
		remove_external(flow->number);
		return -DROP_CT_CREATE;
	}
	/* The backend's replies must not be masqueraded by an older mapping with the same tuple. */
	if (masquerades && !is_relayed(flow))
		suspend_mapping(&flow->inner);
	return 0;
}
