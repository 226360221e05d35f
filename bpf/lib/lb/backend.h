/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Backend selection for a new flow: by session affinity, by Maglev, by least load, or at random. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <stddef.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/barrier.h"
#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/lb/frontend.h"
#include "maps/balance.h"
#include "maps/service.h"

#define LOAD_SAMPLES 16 /* consecutive slots that take_least_loaded() compares */

static __always_inline struct slot_key slot_key_of(const struct lb_selection *selection,
						   __u32 index)
{
	return (struct slot_key){selection->frontend.service, index, selection->frontend.set};
}

/* Select the backend in slot `index`; returns the slot, or NULL if it does not exist. */
static __always_inline const struct slot *take_slot(struct lb_selection *selection, __u32 index)
{
	struct slot_key key = slot_key_of(selection, index);
	const struct slot *slot = bpf_map_lookup_elem(&cilia_slots, &key);

	if (!slot)
		return NULL;
	selection->backend.address = slot->address;
	selection->backend.port = slot->port;
	return slot;
}

/* Select a backend at random, by weight. This is the alias method; see struct slot. */
static __always_inline bool take_random(struct lb_selection *selection)
{
	__u32 count = selection->frontend.count;
	const struct slot *slot =
	    take_slot(selection, count > 1 ? bpf_get_prandom_u32() % count : 0);

	if (slot && slot->yields && (__u16)bpf_get_prandom_u32() < slot->yields)
		slot = take_slot(selection, slot->alias);
	return slot;
}

/* Return the Maglev hash of a client, which is the same on every node and for every frontend. With
 * session affinity it omits the client's port. cilia/kernel/datapath/maglev.py computes the same
 * hash. */
static __always_inline __u32 client_hash(const struct lb_selection *selection)
{
	__u64 hash = selection->frontend.affinity_seconds ? 0 : bpf_ntohs(selection->client_port);

	for (int i = 0; i < 4; i++) {
		hash ^= (__u64)bpf_ntohl(word_of(&selection->client, i)) << 16;
		hash *= 0x9e3779b97f4a7c15ULL;
		hash ^= hash >> 32;
	}
	return hash;
}

static __always_inline bool take_by_maglev(struct lb_selection *selection)
{
	__u64 index = client_hash(selection) % selection->frontend.maglev;
	struct slot_key key = slot_key_of(selection, index / MAGLEV_PAGE);
	const __u16 *page = bpf_map_lookup_elem(&cilia_maglev, &key);

	index %= MAGLEV_PAGE;
	barrier_var(index); /* the verifier does not track the bounds of a remainder */
	return page && index < MAGLEV_PAGE && take_slot(selection, page[index]);
}

/* Update the load of a backend of a FRONTEND_LEAST_LOADED frontend. `flows` is 1 when a flow opens,
 * and -1 when it closes. */
static __always_inline void add_load(const struct backend *backend, int flows)
{
	struct backend key = *backend;
	__u32 *load = bpf_map_lookup_elem(&cilia_loads, &key);

	if (load)
		__sync_fetch_and_add(load, flows);
	else if (flows > 0)
		bpf_map_update_elem(&cilia_loads, &key, &flows, BPF_NOEXIST);
}

/* Return the lower of `min` and the score of slot `index`. A score is the backend's load divided by
 * its weight, with the slot's index in the lowest 16 bits. If the loads are equal, `min` wins. */
__noinline __u64 lower_load(struct lb_selection *selection, __u32 index, __u64 min)
{
	const struct slot *slot = selection ? take_slot(selection, index) : NULL;
	const __s32 *flows;
	struct backend key;
	__u64 load;

	if (!slot)
		return min;
	key = selection->backend;
	flows = bpf_map_lookup_elem(&cilia_loads, &key);
	load = (flows && *flows > 0 ? (__u64)*flows << 16 : 0) / slot->weight;
	return load < min >> 16 ? load << 16 | index : min;
}

static __always_inline bool take_least_loaded(struct lb_selection *selection)
{
	__u32 count = selection->frontend.count, first = bpf_get_prandom_u32() % count;
	__u64 min = ~0ULL;

	for (__u32 i = 0; i < LOAD_SAMPLES && i < count; i++)
		min = lower_load(selection, (first + i) % count, min);
	return take_slot(selection, (__u16)min);
}

static __always_inline struct affinity_key affinity_key_of(const struct lb_selection *selection)
{
	return (struct affinity_key){selection->frontend.service, selection->client,
				     selection->to.port, selection->to.protocol, 0};
}

/* Select the client's previous backend, if the affinity has not expired and that backend still
 * accepts new flows. */
static __noinline bool take_by_affinity(struct lb_selection *selection)
{
	struct affinity_key key = affinity_key_of(selection);
	struct affinity *known = bpf_map_lookup_elem(&cilia_affinity, &key);
	bool is_local = selection->frontend.flags & FRONTEND_LOCAL;
	__u32 used;

	if (!known)
		return false;
	/* Read this before the clock. Otherwise another CPU may store a time that is later than the
	 * clock value used here. */
	used = known->used;
	cpu_barrier();
	if (!selection->is_provisional)
		known->used = coarse_now();
	if (coarse_now() - used >= selection->frontend.affinity_seconds * ticks_per_second)
		return false;
	selection->backend.address = known->address;
	selection->backend.port = known->port;
	return backend_flags(&selection->backend) &
	       (is_local ? BACKEND_IN_LOCAL_SET : BACKEND_IN_CLUSTER_SET);
}

/* Record the selected backend as the client's affinity. If two first flows of a client race, the
 * later write wins. */
static __noinline void record_affinity(const struct lb_selection *selection)
{
	struct affinity chosen = {
	    selection->backend.address, coarse_now(), selection->backend.port, {}};
	struct affinity_key key = affinity_key_of(selection);

	bpf_map_update_elem(&cilia_affinity, &key, &chosen, BPF_ANY);
}

/* Record the affinity of a provisional selection, after policy has allowed its flow. */
static __always_inline void confirm_affinity(const struct lb_selection *selection)
{
	struct affinity_key key = affinity_key_of(selection);
	struct affinity *known = bpf_map_lookup_elem(&cilia_affinity, &key);

	if (known && known->port == selection->backend.port &&
	    is_same_address(&known->address, &selection->backend.address))
		known->used = coarse_now();
	else
		record_affinity(selection);
}

static __noinline bool is_source_allowed(const struct lb_selection *selection)
{
	const struct frontend *frontend = &selection->frontend;
	struct source_range_key key = {96 + 128, frontend->service, frontend->ranges,
				       selection->client};
	const __u32 *family = bpf_map_lookup_elem(&cilia_source_ranges, &key);
	bool is_listed = family && *family == (is_ipv4(&selection->client) ? 4 : 6);

	return frontend->flags & FRONTEND_DENIES_RANGES ? !is_listed : is_listed;
}

/* Select the backend of a new flow whose frontend is in `selection`; returns 0 or a verdict. A
 * caller that then stores the flow must count it with add_load(). */
__noinline int choose_backend(struct lb_selection *selection)
{
	bool is_taken;

	if (!selection)
		return -DROP_NO_BACKEND;
	if (selection->frontend.ranges && !is_source_allowed(selection))
		return -DROP_SOURCE_RANGE;
	if (!selection->frontend.count)
		return -DROP_NO_BACKEND;
	if (selection->frontend.affinity_seconds && take_by_affinity(selection))
		return 0;
	if (selection->frontend.maglev)
		is_taken = take_by_maglev(selection);
	else if (selection->frontend.flags & FRONTEND_LEAST_LOADED)
		is_taken = take_least_loaded(selection);
	else
		is_taken = take_random(selection);
	if (!is_taken)
		return -DROP_NO_BACKEND;
	if (selection->frontend.affinity_seconds && !selection->is_provisional)
		record_affinity(selection);
	return 0;
}
