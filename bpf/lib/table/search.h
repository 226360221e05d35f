/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Search of the tables of flows, one for each family (maps/table.h).
 *
 * Nobody waits for readers: the slot of an entry that was removed may be another's while a program
 * that was interrupted still reads it (see tag_of).
 *
 * In this folder functions that loop are global, so that the verifier looks at each once. They tell
 * numbers, since they can't return pointers.
 */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <stddef.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/likely.h"
#include "maps/conntrack.h"
#include "maps/table.h"

#define NO_SLOT TABLE_MOST_SLOTS

/* A struct ct4_key or struct ct6_key, as the 64-bit words by which it is hashed and compared. */
struct ct_key {
	__u64 word[sizeof(struct ct6_key) / 8];
};

static __always_inline int key_words(__u32 family)
{
	return (family == 6 ? sizeof(struct ct6_key) : sizeof(struct ct4_key)) / 8;
}

/* Element of the one or the other map. The barrier keeps the compiler from making one call with
 * either of the two, which the kernel couldn't inline. */
static __always_inline void *element_of(__u32 family, void *ipv4, void *ipv6, __u32 number)
{
	void *element;

	if (family != 6)
		return bpf_map_lookup_elem(ipv4, &number);
	element = bpf_map_lookup_elem(ipv6, &number);
	barrier_var(element);
	return element;
}

static __always_inline const volatile struct table_header *header_of(__u32 family)
{
	return family == 6 ? &cilia_ct6_header : &cilia_ct4_header;
}

static __always_inline void *line_at(__u32 family, __u32 line)
{
	return element_of(family, &cilia_ct4_index, &cilia_ct6_index, line);
}

/* Words of a slot, which begin with its key's; NULL of NO_SLOT and above. */
static __always_inline __u64 *slot_at(__u32 family, __u32 slot)
{
	return element_of(family, &cilia_ct4, &cilia_ct6, slot);
}

static __always_inline struct ct_entry *entry_in(__u32 family, __u64 *slot)
{
	return (struct ct_entry *)(slot + key_words(family));
}

static __always_inline struct ct_entry *entry_at(__u32 family, __u32 number)
{
	__u64 *slot = slot_at(family, number);

	return slot ? entry_in(family, slot) : NULL;
}

static __always_inline __u32 cell_at(const struct table_line *set, __u32 position)
{
	return *(const volatile __u32 *)&set->cell[position % TABLE_CELLS];
}

static __always_inline bool has_key(__u32 family, const __u64 *slot, const struct ct_key *key)
{
	for (int i = 0; i < key_words(family); i++)
		if (unlikely(slot[i] != key->word[i]))
			return false;
	return true;
}

/* Place of a key in the index. */
struct table_position {
	struct table_line *set;
	__u32 line; /* the set's */
	__u32 home;
	__u32 mark;
};

/* Find the place of a key; false can't be. */
static __always_inline bool find_position(__u32 family, const struct ct_key *key,
					  struct table_position *position)
{
	__u64 hash = family == 6 ? table_hash(header_of(6), key->word, key_words(6))
				 : table_hash(header_of(4), key->word, key_words(4));

	position->line = table_set(header_of(family), hash);
	position->set = line_at(family, position->line);
	position->home = table_home(hash);
	position->mark = table_mark(hash);
	return position->set;
}

/* Count the cells of a set that have a mark: two at a time, and without a branch. */
static __always_inline __u32 count_marked(const struct table_line *set, __u32 mark)
{
	const __u64 both = 1ULL << 32 | 1, *pair = (const __u64 *)set;
	__u64 marks = mark * both, bytes = 0xff * both, carries = 0x100 * both, others = 0;

	barrier_var(bytes);
	barrier_var(carries);
	for (int i = 0; i < TABLE_CELLS / 2; i++)
		others += (((pair[i] ^ marks) >> 24 & bytes) + bytes) & carries;
	return TABLE_CELLS - ((__u32)(others + (others >> 32)) >> 8);
}

static __always_inline bool is_slot_of(__u32 family, __u32 number, const struct ct_key *key)
{
	const __u64 *slot = slot_at(family, number);

	return slot && has_key(family, slot, key);
}

/* Slot other than `own` that has a key, by the cells of its set; NO_SLOT: none. A cell is read
 * again after its slot: its entry may have been replaced meanwhile, and the slot be another flow's.
 */
static __always_inline __u32 search_cells(__u32 family, const struct ct_key *key,
					  const struct table_line *set, __u32 mark, __u32 own)
{
#pragma nounroll
	for (__u32 i = 0; i < TABLE_CELLS; i++) {
		__u32 number = table_slot(cell_at(set, i), mark);

		if (number >= NO_SLOT || number == own)
			continue;
		if (is_slot_of(family, number, key))
			return number;
		number = table_slot(cell_at(set, i), mark);
		if (is_slot_of(family, number, key))
			return number;
	}
	return NO_SLOT;
}

__noinline __u32 search_set(__u32 family, const struct ct_key *key, const struct table_line *set,
			    __u32 mark, __u32 own)
{
	if (!key || !set)
		return NO_SLOT;
	return family == 6 ? search_cells(6, key, set, mark, own)
			   : search_cells(4, key, set, mark, own);
}

/* Look a key up at its place, with no call if its cell is at home or there is none; `family` is a
 * constant. */
static __always_inline struct ct_entry *lookup_at(__u32 family, const struct ct_key *key,
						  const struct table_position *position)
{
	__u64 *slot =
	    slot_at(family, table_slot(cell_at(position->set, position->home), position->mark));

	if (likely(slot && has_key(family, slot, key)))
		return entry_in(family, slot);
	if (!count_marked(position->set, position->mark))
		return NULL;
	return entry_at(family, search_set(family, key, position->set, position->mark, NO_SLOT));
}

static __always_inline struct ct_entry *lookup_in(__u32 family, const struct ct_key *key)
{
	struct table_position position;

	return find_position(family, key, &position) ? lookup_at(family, key, &position) : NULL;
}

static __always_inline __u32 find_slot_in(__u32 family, const struct ct_key *key)
{
	struct table_position position;
	__u32 number;

	if (!find_position(family, key, &position))
		return NO_SLOT;
	number = table_slot(cell_at(position.set, position.home), position.mark);
	if (likely(is_slot_of(family, number, key)))
		return number;
	if (!count_marked(position.set, position.mark))
		return NO_SLOT;
	return search_cells(family, key, position.set, position.mark, NO_SLOT);
}

/* Return the number of the slot that holds a key, or NO_SLOT. */
__noinline __u32 find_slot(__u32 family, const struct ct_key *key)
{
	if (!key)
		return NO_SLOT;
	return family == 6 ? find_slot_in(6, key) : find_slot_in(4, key);
}
