/* SPDX-License-Identifier: Apache-2.0 */
/* Accesses conntrack tables concurrently with the BPF programs, using the same lock-free
 * protocol (bpf/lib/table). bpf/maps/table.h defines slots, sets and cells.
 *
 * The index is memory-mapped. Slots are accessed through bpf(2), so that they do not count
 * towards this process's resident memory. Because there are no locks, a stopped process blocks
 * no other writer. A process that is killed during an update may leak one slot.
 */
#include <errno.h>
#include <string.h>
#include <sys/param.h>

#include "../../../../bpf/maps/table.h"
#include "native.h"

#define NO_SLOT      TABLE_MAX_SLOTS
#define SETS_AT_ONCE 32768 /* limit per read call; scanning that many takes 0.2 ms */
#define TAG_BYTES    8U    /* `generation` and `stamp` of struct ct_entry */

struct place {
	__u32 *set;
	__u32 home;
	__u32 mark;
};

static __u32 *line_at(const struct cilia_table *table, __u32 line)
{
	return ((struct table_line *)table->index)[line].cell;
}

static __u64 *bits_of(const struct cilia_table *table)
{
	const struct table_header *header = table->index;

	return (__u64 *)line_at(table, header->first_bits);
}

static struct place place_of(const struct cilia_table *table, const void *key)
{
	__u64 words[table->key_size / 8], hash;

	memcpy(words, key, sizeof(words));
	hash = table_hash(table->index, words, table->key_size / 8);
	return (struct place){line_at(table, table_set(table->index, hash)), table_home(hash),
			      table_mark(hash)};
}

/* Copy the slot that a cell points to, and retry if the cell changes meanwhile. Returns the
 * cell, or 0 if it is empty or the lookup fails.
 */
static __u32 read_cell(const struct cilia_table *table, const __u32 *word, void *copy)
{
	__u32 cell, slot;

	do {
		cell = __atomic_load_n(word, __ATOMIC_SEQ_CST);
		slot = cell % TABLE_MAX_SLOTS;
		if (!cell || bpf_map_lookup_elem(table->slots, &slot, copy))
			return 0;
		__atomic_thread_fence(__ATOMIC_ACQUIRE); /* the copy precedes the second load */
	} while (__atomic_load_n(word, __ATOMIC_SEQ_CST) != cell);
	return cell;
}

/* Find a key, ignoring the cell `own`, and copy its slot. Returns its cell, or 0. */
static __u32 search(const struct cilia_table *table, struct place place, const void *key, __u32 own,
		    void *copy)
{
	for (int i = 0; i < TABLE_CELLS; i++) {
		__u32 cell = __atomic_load_n(&place.set[i], __ATOMIC_SEQ_CST);

		if (table_slot(cell, place.mark) >= NO_SLOT || cell == own)
			continue;
		cell = read_cell(table, &place.set[i], copy);
		if (cell && !memcmp(copy, key, table->key_size))
			return cell;
	}
	return 0;
}

static bool swap_cell(struct place place, __u32 old, __u32 cell)
{
	for (int i = 0; i < TABLE_CELLS; i++)
		if (__sync_bool_compare_and_swap(&place.set[(place.home + i) % TABLE_CELLS], old,
						 cell))
			return true;
	return false;
}

static __u32 claim_slot(struct cilia_table *table)
{
	const struct table_header *header = table->index;

	for (__u32 i = 0; i < header->words; i++, table->hand = (table->hand + 1) % header->words) {
		__u64 *word = &bits_of(table)[table->hand], bits;

		while (~(bits = __atomic_load_n(word, __ATOMIC_SEQ_CST)))
			if (__sync_bool_compare_and_swap(word, bits, bits | (bits + 1)))
				return table->hand * 64 + __builtin_ctzll(~bits);
	}
	return NO_SLOT;
}

static int release_slot(const struct cilia_table *table, __u32 cell)
{
	__u32 slot = cell % TABLE_MAX_SLOTS;

	__sync_fetch_and_and(&bits_of(table)[slot / 64], ~(1ULL << slot % 64));
	return 0;
}

/* Release a replaced slot; `copy` is working memory. Returns 1 if its value was put in `last`. */
static int retire_slot(const struct cilia_table *table, __u32 cell, void *last, char *copy)
{
	__u32 slot = cell % TABLE_MAX_SLOTS;
	bool is_read = last && !bpf_map_lookup_elem(table->slots, &slot, copy);

	if (is_read)
		memcpy(last, copy + table->key_size, table->value_size);
	release_slot(table, cell);
	return is_read;
}

/* Write a slot that no cell points to; `copy` is working memory. A program may still read the old
 * entry, and must see its tag change first (write_slot() in bpf/lib/table/store.h). The kernel
 * copies without barriers, so with weak ordering the key and the tag get an update of their own. */
static int write_slot(const struct cilia_table *table, __u32 slot, const void *key,
		      const void *value, char *copy)
{
#ifndef __x86_64__
	int error = bpf_map_lookup_elem(table->slots, &slot, copy);

	memcpy(copy, key, table->key_size);
	memcpy(copy + table->key_size, value, MIN(table->value_size, TAG_BYTES));
	error = error ?: bpf_map_update_elem(table->slots, &slot, copy, BPF_ANY);
	if (error)
		return error;
	__atomic_thread_fence(__ATOMIC_SEQ_CST);
#endif
	memcpy(copy, key, table->key_size);
	memcpy(copy + table->key_size, value, table->value_size);
	return bpf_map_update_elem(table->slots, &slot, copy, BPF_ANY);
}

int cilia_table_lookup(const struct cilia_table *table, const void *key, void *value)
{
	char copy[table->key_size + table->value_size];

	if (!search(table, place_of(table, key), key, 0, copy))
		return -ENOENT;
	memcpy(value, copy + table->key_size, table->value_size);
	return 0;
}

/* Write an entry. If `replaced` is not NULL and the key existed, return 1 and store the previous
 * value there. It is read after the swap, so it includes the programs' last writes. */
int cilia_table_update(struct cilia_table *table, const void *key, const void *value,
		       void *replaced)
{
	char copy[table->key_size + table->value_size];
	struct place place = place_of(table, key);
	__u32 slot = claim_slot(table), own = place.mark | slot, other;
	int error;

	if (slot == NO_SLOT)
		return -ENOSPC;
	error = write_slot(table, slot, key, value, copy);
	while (!error) {
		other = search(table, place, key, 0, copy);
		if (other) {
			if (swap_cell(place, other, own))
				return retire_slot(table, other, replaced, copy);
		} else if (!swap_cell(place, 0, own)) {
			error = -ENOSPC;
		} else if (!search(table, place, key, own, copy) || !swap_cell(place, own, 0)) {
			return 0;
		}
	}
	release_slot(table, own);
	return error;
}

/* Delete a key. If `expected` is not NULL, delete the key only if it has that value. */
int cilia_table_delete(const struct cilia_table *table, const void *key, const void *expected)
{
	char copy[table->key_size + table->value_size];
	struct place place = place_of(table, key);
	__u32 cell;

	while ((cell = search(table, place, key, 0, copy)) &&
	       !(expected && memcmp(copy + table->key_size, expected, table->value_size)))
		if (swap_cell(place, cell, 0))
			return release_slot(table, cell);
	return -ENOENT;
}

uint32_t cilia_table_read(const struct cilia_table *table, uint32_t *set, char *keys, char *values,
			  uint32_t capacity)
{
	const struct table_header *header = table->index;
	char copy[table->key_size + table->value_size];
	__u32 count = 0, end = *set + SETS_AT_ONCE;

	for (; *set < header->sets && *set < end && count + TABLE_CELLS <= capacity; ++*set) {
		const __u32 *cells = line_at(table, 1 + *set);

		for (int i = 0; i < TABLE_CELLS; i++) {
			if (!cells[i] || !read_cell(table, &cells[i], copy))
				continue;
			memcpy(keys + count * table->key_size, copy, table->key_size);
			memcpy(values + count++ * table->value_size, copy + table->key_size,
			       table->value_size);
		}
	}
	return count;
}
