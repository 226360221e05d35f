/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Lookups in the conntrack tables. maps/table.h describes the layout, and defines slot, set, cell,
 * home and mark.
 *
 * Writers do not wait for readers. The slot of a removed entry may be reused for another flow while
 * an interrupted program still reads it; see tag_of().
 *
 * In this folder, functions with loops are global, so that the verifier checks each loop once. A
 * global function cannot return a pointer, so they return slot numbers. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <stddef.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/barrier.h"
#include "lib/base/likely.h"
#include "maps/conntrack.h"
#include "maps/table.h"

#define NO_SLOT TABLE_MAX_SLOTS

/* A struct ct4_key or struct ct6_key, as the 64-bit words by which it is hashed and compared. */
struct ct_key {
	__u64 word[sizeof(struct ct6_key) / 8];
};

static __always_inline int key_words(__u32 family)
{
	return (family == 6 ? sizeof(struct ct6_key) : sizeof(struct ct4_key)) / 8;
}

/* Look up an element in the IPv4 or the IPv6 array. The barrier keeps the compiler from merging the
 * two lookups into one call with a variable map, which the kernel could not inline. */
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

/* Return a slot as 64-bit words, starting with its key. Returns NULL for NO_SLOT and above. */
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

/* Position of a key in the index. */
struct table_position {
	struct table_line *set;
	__u32 line; /* index line of the set */
	__u32 home;
	__u32 mark;
};

/* Compute the position of a key. It never returns false, but the verifier needs the check. */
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

/* Count the cells of a set that have `mark`. It tests two cells at a time, without branches. */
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

/* Search a set for a slot other than `own` that holds `key`; returns its number or NO_SLOT.
 *
 * After a key mismatch the cell is read again, because its entry may have been replaced meanwhile
 * and the old slot reused for another flow. */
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
		cpu_barrier();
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

/* Look up a key at its position. This needs no function call if the key is in its home cell, or if
 * no cell has its mark. `family` must be a constant. */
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
