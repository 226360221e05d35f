/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Balancing: the backend of a new flow, by affinity, Maglev, load or chance. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <stddef.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/address.h"
#include "lib/clock.h"
#include "lib/config.h"
#include "lib/drop_reasons.h"
#include "lib/frontend.h"
#include "maps/balance.h"

#define LOAD_SAMPLES 16 /* slots in a row of which the least loaded is taken */

static __always_inline struct slot_key slot_key_of(const struct choice *choice, __u32 index)
{
	return (struct slot_key){choice->frontend.service, index, choice->frontend.set};
}

/* Make the backend in a slot the chosen one; NULL: there is none. */
static __always_inline const struct slot *take_slot(struct choice *choice, __u32 index)
{
	struct slot_key key = slot_key_of(choice, index);
	const struct slot *slot = bpf_map_lookup_elem(&cilia_slots, &key);

	if (!slot)
		return NULL;
	choice->backend.address = slot->address;
	choice->backend.port = slot->port;
	return slot;
}

static __always_inline bool take_random(struct choice *choice)
{
	const struct slot *slot = take_slot(choice, bpf_get_prandom_u32() % choice->frontend.count);

	if (slot && slot->yields && (__u16)bpf_get_prandom_u32() < slot->yields)
		slot = take_slot(choice, slot->alias);
	return slot;
}

/* Hash of a client, the same on every node and for every frontend: cilia/datapath/maglev.py has
 * it, too. */
static __always_inline __u32 client_hash(const struct choice *choice)
{
	__u64 hash = choice->frontend.affinity_seconds ? 0 : bpf_ntohs(choice->client_port);

	for (int i = 0; i < 4; i++) {
		hash ^= (__u64)bpf_ntohl(word_of(&choice->client, i)) << 16;
		hash *= 0x9e3779b97f4a7c15ULL;
		hash ^= hash >> 32;
	}
	return hash;
}

static __always_inline bool take_by_maglev(struct choice *choice)
{
	__u64 place = client_hash(choice) % choice->frontend.maglev;
	struct slot_key key = slot_key_of(choice, place / MAGLEV_PAGE);
	const __u16 *page = bpf_map_lookup_elem(&cilia_maglev, &key);

	place %= MAGLEV_PAGE;
	barrier_var(place); /* the verifier knows no bounds of a remainder */
	return page && place < MAGLEV_PAGE && take_slot(choice, page[place]);
}

/* Count a flow of a FRONTEND_LEAST_LOADED that begins (1) or ends (-1). */
static __always_inline void add_load(const struct backend *backend, int flows)
{
	struct backend key = *backend;
	__u32 *load = bpf_map_lookup_elem(&cilia_loads, &key);

	if (load)
		__sync_fetch_and_add(load, flows);
	else if (flows > 0)
		bpf_map_update_elem(&cilia_loads, &key, &flows, BPF_NOEXIST);
}

/* Lesser of `least` and a slot's load by its weight, each with the index in its lowest 16 bits; of
 * equal ones the former. Global, so that the verifier looks at it once. */
__noinline __u64 lesser_load(struct choice *choice, __u32 index, __u64 least)
{
	const struct slot *slot = choice ? take_slot(choice, index) : NULL;
	const __s32 *flows;
	struct backend key;
	__u64 load;

	if (!slot)
		return least;
	key = choice->backend;
	flows = bpf_map_lookup_elem(&cilia_loads, &key);
	load = (flows && *flows > 0 ? (__u64)*flows << 16 : 0) / slot->weight;
	return load < least >> 16 ? load << 16 | index : least;
}

static __always_inline bool take_least_loaded(struct choice *choice)
{
	__u32 count = choice->frontend.count, first = bpf_get_prandom_u32() % count;
	__u64 least = ~0ULL;

	for (__u32 i = 0; i < LOAD_SAMPLES && i < count; i++)
		least = lesser_load(choice, (first + i) % count, least);
	return take_slot(choice, (__u16)least);
}

static __always_inline struct affinity_key affinity_key_of(const struct choice *choice)
{
	return (struct affinity_key){choice->frontend.service, choice->client, choice->to.port,
				     choice->to.protocol, 0};
}

/* Take the backend that the client had, if that isn't too long ago and it still gets new flows. */
static __noinline bool take_by_affinity(struct choice *choice)
{
	struct affinity_key key = affinity_key_of(choice);
	struct affinity *known = bpf_map_lookup_elem(&cilia_affinity, &key);
	bool is_local = choice->frontend.flags & FRONTEND_LOCAL;
	__u32 used;

	if (!known)
		return false;
	used = known->used; /* before the clock is read, or another CPU's may lie ahead */
	if (!choice->is_tentative)
		known->used = coarse_now();
	if (coarse_now() - used >= choice->frontend.affinity_seconds * ticks_per_second)
		return false;
	choice->backend.address = known->address;
	choice->backend.port = known->port;
	return backend_flags(&choice->backend) &
	       (is_local ? BACKEND_IN_LOCAL_SET : BACKEND_IN_CLUSTER_SET);
}

/* Remember the client's backend. Of two first flows at the same time the later one's stays. */
static __noinline void record_affinity(const struct choice *choice)
{
	struct affinity chosen = {choice->backend.address, coarse_now(), choice->backend.port, {}};
	struct affinity_key key = affinity_key_of(choice);

	bpf_map_update_elem(&cilia_affinity, &key, &chosen, BPF_ANY);
}

/* Remember the backend of a tentative choice, whose flow has passed. */
static __always_inline void confirm_affinity(const struct choice *choice)
{
	struct affinity_key key = affinity_key_of(choice);
	struct affinity *known = bpf_map_lookup_elem(&cilia_affinity, &key);

	if (known && known->port == choice->backend.port &&
	    is_same_address(&known->address, &choice->backend.address))
		known->used = coarse_now();
	else
		record_affinity(choice);
}

static __noinline bool admits_source(const struct choice *choice)
{
	const struct frontend *frontend = &choice->frontend;
	struct source_range_key key = {96 + 128, frontend->service, frontend->ranges,
				       choice->client};
	const __u32 *family = bpf_map_lookup_elem(&cilia_source_ranges, &key);
	bool is_listed = family && *family == (is_ipv4(&choice->client) ? 4 : 6);

	return frontend->flags & FRONTEND_DENIES_RANGES ? !is_listed : is_listed;
}

/* Choose the backend of a new flow whose frontend was found; returns 0 or a verdict. Whoever then
 * keeps the flow counts it (add_load). Global, so that the verifier looks at it once. */
__noinline int choose_backend(struct choice *choice)
{
	bool is_taken;

	if (!choice)
		return -DROP_NO_BACKEND;
	if (choice->frontend.ranges && !admits_source(choice))
		return -DROP_SOURCE_RANGE;
	if (!choice->frontend.count)
		return -DROP_NO_BACKEND;
	if (choice->frontend.affinity_seconds && take_by_affinity(choice))
		return 0;
	if (choice->frontend.maglev)
		is_taken = take_by_maglev(choice);
	else if (choice->frontend.flags & FRONTEND_LEAST_LOADED)
		is_taken = take_least_loaded(choice);
	else
		is_taken = take_random(choice);
	if (!is_taken)
		return -DROP_NO_BACKEND;
	if (choice->frontend.affinity_seconds && !choice->is_tentative)
		record_affinity(choice);
	return 0;
}
