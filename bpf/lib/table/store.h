/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Lock-free updates of the conntrack tables, by compare-and-swap on the cells of the index. */
#pragma once

#include <linux/bpf.h>
#include <linux/errno.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/barrier.h"
#include "lib/base/clock.h"
#include "lib/base/likely.h"
#include "lib/table/search.h"
#include "lib/table/slots.h"
#include "maps/conntrack.h"
#include "maps/table.h"

#define EVICTION_SETS 3 /* sets sampled for an eviction: about 12 flows in a full table */
#define STORE_TRIES   3
#define AGE_HALF_OPEN (1ULL << 63) /* so that a SYN flood evicts its own flows */

enum {
	STORE_REPLACES = 1, /* replace an entry with the same key; otherwise that entry stays */
	STORE_EVICTS = 2,   /* if there is no space, evict the longest-idle flow of a sample */
};

/* Compare and swap; returns true if the word was swapped. A swap is a full memory barrier. */
static __always_inline bool swap_word(__u32 *word, __u32 old, __u32 next)
{
	return __sync_val_compare_and_swap(word, old, next) == old;
}

/* Replace the first cell that equals `old` with `cell`, searching from `home`. Returns false if no
 * cell equals `old`. */
__noinline int swap_cell(struct table_line *set, __u32 home, __u32 old, __u32 cell)
{
	if (!set)
		return false;
#pragma nounroll
	for (__u32 i = 0; i < TABLE_CELLS; i++) {
		__u32 *word = &set->cell[(home + i) % TABLE_CELLS];

		if (*(volatile __u32 *)word == old && swap_word(word, old, cell))
			return true;
	}
	return false;
}

/* Return true for a TCP connection whose client has sent a SYN, but no ACK. */
static __always_inline bool is_half_open(const struct ct_entry *entry)
{
	__u8 flags = entry->initiator ? entry->side[1].tcp_flags : entry->side[0].tcp_flags;

	return (flags & (TCP_SYN | TCP_ACK)) == TCP_SYN && !(entry->state & CT_DENIED);
}

/* Return the idle time of a cell's flow, in ticks, in the upper 32 bits, and the cell in the lower
 * 32 bits. A half-open flow also has the bit AGE_HALF_OPEN. Returns 0 if the cell is empty. */
__noinline __u64 age_of(__u32 family, __u32 line, __u32 position)
{
	const struct table_line *set = line_at(family, line);
	__u32 cell = set ? cell_at(set, position) : 0;
	const struct ct_entry *entry = cell ? entry_at(family, cell % TABLE_MAX_SLOTS) : NULL;
	__s32 idle;

	if (!entry)
		return 0;
	idle = coarse_now() - entry->last_seen;
	return (is_half_open(entry) ? AGE_HALF_OPEN : 0) | (__u64)(idle > 0 ? idle : 0) << 32 |
	       cell;
}

/* Remove the flow of `sets` sets, starting at `line`, that has the highest age_of(). Returns its
 * slot, which is still allocated, or NO_SLOT. */
__noinline __u32 evict(__u32 family, __u32 line, __u32 sets)
{
	__u32 found = 0;
	__u64 oldest = 0;

#pragma nounroll
	for (__u32 i = 0; i < EVICTION_SETS * TABLE_CELLS && i < sets * TABLE_CELLS; i++) {
		__u32 at = 1 + (line - 1 + i / TABLE_CELLS) % header_of(family)->sets;
		__u64 age = age_of(family, at, i);

		if (age > oldest) {
			oldest = age;
			found = at;
		}
	}
	if (!oldest || !swap_cell(line_at(family, found), 0, oldest, 0))
		return NO_SLOT;
	return oldest % TABLE_MAX_SLOTS;
}

/* Make a cell point to a slot that already holds `key` and its entry. Returns 0, or frees the slot
 * and returns a negative errno.
 *
 * Two CPUs may insert the same key at the same time. Each therefore searches for another cell with
 * that key after it has written its own, and withdraws its cell if it finds one. At least one of
 * them sees the other. If both withdraw, both try again, and a CPU that then finds no other cell
 * keeps its own. */
__noinline int publish_slot(__u32 family, const struct ct_key *key, __u32 slot, __u32 flags)
{
	__u32 other;
	struct table_position position;
	int error = -ENOSPC;

	if (!key || !find_position(family, key, &position))
		return error;
#pragma nounroll
	for (int i = 0; i < STORE_TRIES; i++) {
		other = search_set(family, key, position.set, position.mark, NO_SLOT);
		if (other != NO_SLOT && !(flags & STORE_REPLACES)) {
			error = -EEXIST;
			break;
		}
		if (other != NO_SLOT) {
			if (!swap_cell(position.set, position.home, position.mark | other,
				       position.mark | slot))
				other = slot; /* as if stored just before the other change */
			return release_slot(family, other);
		}
		if (swap_cell(position.set, position.home, 0, position.mark | slot)) {
			if (search_set(family, key, position.set, position.mark, slot) == NO_SLOT ||
			    !swap_cell(position.set, position.home, position.mark | slot, 0))
				return 0;
		} else if (flags & STORE_EVICTS) {
			other = evict(family, position.line, 1);
			if (other != NO_SLOT)
				release_slot(family, other);
		}
	}
	release_slot(family, slot);
	return error;
}

/* Write a slot that no cell points to. The entry's first word has the tag and is written before the
 * others, so a program that still reads the old entry sees its tag change before any other member.
 * `family` must be a constant. */
static __always_inline void write_slot(__u32 family, __u64 *slot, const struct ct_key *key,
				       const struct ct_entry *entry)
{
	for (int i = 0; i < key_words(family); i++)
		((volatile __u64 *)slot)[i] = key->word[i];
#pragma unroll
	for (__u32 i = 0; i < sizeof(*entry) / 8; i++) {
		((volatile __u64 *)entry_in(family, slot))[i] = ((const __u64 *)entry)[i];
		if (!i)
			cpu_barrier();
	}
}

/* Publish a slot like publish_slot(), at a known position. Nearly every new key finds its home cell
 * free and no other cell with its mark, and so needs no search. */
static __always_inline int publish_at(__u32 family, const struct ct_key *key,
				      const struct table_position *position, __u32 slot,
				      __u32 flags)
{
	__u32 *home = &position->set->cell[position->home], cell = position->mark | slot;

	if (!(flags & STORE_REPLACES) && likely(swap_word(home, 0, cell)) &&
	    (likely(count_marked(position->set, position->mark) == 1) || !swap_word(home, cell, 0)))
		return 0;
	return publish_slot(family, key, slot, flags);
}

static __always_inline int store_in(__u32 family, const struct ct_key *key,
				    const struct ct_entry *entry, __u32 flags)
{
	__u32 number = NO_SLOT;
	struct free_slot free_slot;
	struct table_position position;
	__u64 *slot;

	if (!find_position(family, key, &position))
		return -ENOSPC;
	if (find_free_slot(family, &free_slot))
		number = claim_free_slot(&free_slot);
	else if (flags & STORE_EVICTS)
		number = evict(family, position.line, EVICTION_SETS);
	slot = slot_at(family, number);
	if (!slot)
		return -ENOSPC;
	write_slot(family, slot, key, entry);
	return publish_at(family, key, &position, number, flags);
}

/* Store an entry under a key; returns 0, -EEXIST or -ENOSPC. Readers never find a partly written
 * entry. */
__noinline int store_entry(__u32 family, const struct ct_key *key, const struct ct_entry *entry,
			   __u32 flags)
{
	if (!key || !entry)
		return -ENOSPC;
	return family == 6 ? store_in(6, key, entry, flags) : store_in(4, key, entry, flags);
}

/* Remove the entry of a key; returns 0 or -ENOENT. If another writer replaces the entry meanwhile,
 * the new entry stays. */
__noinline int remove_entry(__u32 family, const struct ct_key *key)
{
	struct table_position position;
	__u32 slot;

	if (!key || !find_position(family, key, &position))
		return -ENOENT;
	slot = search_set(family, key, position.set, position.mark, NO_SLOT);
	if (slot == NO_SLOT || !swap_cell(position.set, position.home, position.mark | slot, 0))
		return -ENOENT;
	return release_slot(family, slot);
}
