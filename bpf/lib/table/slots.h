/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Slot allocation. Each CPU reserves all free slots of one bitmap word at a time, and uses them in
 * ascending order. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/barrier.h"
#include "lib/base/likely.h"
#include "lib/table/search.h"
#include "maps/table.h"

#define FREE_SEARCHES 256 /* bitmap words to try before the table counts as full */

static __always_inline __u64 *bits_at(__u32 family, __u32 word)
{
	__u64 *line = line_at(family, header_of(family)->first_bits + word / 8);

	return line ? line + word % 8 : NULL;
}

static __always_inline struct table_hand *cpu_slots(__u32 family)
{
	return line_at(family, header_of(family)->first_hand + bpf_get_smp_processor_id());
}

/* Free a slot. No cell may point to it. The barrier keeps this CPU's writes to the slot from
 * overwriting those of its next owner. */
__noinline int release_slot(__u32 family, __u32 slot)
{
	__u64 *bits = bits_at(family, slot / 64);

	cpu_barrier();
	if (bits)
		__sync_fetch_and_and(bits, ~(1ULL << slot % 64));
	return 0;
}

/* Move this CPU to another bitmap word and reserve its free slots; returns true if there were any.
 * The CPU must have no reserved slots left. It moves to the next word if `strides` is 0, and by the
 * header's stride otherwise. */
__noinline int scan_free_word(__u32 family, __u32 strides)
{
	const volatile struct table_header *header = header_of(family);
	struct table_hand *slots = cpu_slots(family);
	__u64 *bits;

	if (!slots)
		return false;
	slots->word = (slots->word + (strides ? header->stride : 1)) % header->words;
	bits = bits_at(family, slots->word);
	if (bits && ~*bits)
		slots->spare = ~__sync_lock_test_and_set(bits, ~0ULL);
	return slots->spare != 0;
}

/* Reserve slots for this CPU, which has none left; returns false if the table is full or nearly
 * full. */
__noinline int refill_cpu_slots(__u32 family)
{
#pragma nounroll
	for (__u32 i = 0; i < FREE_SEARCHES; i++)
		if (scan_free_word(family, i))
			return true;
	return false;
}

/* Return the index of the lowest set bit, or 64 if `word` is 0. It counts the bits below that
 * bit. */
static __always_inline __u32 lowest_bit(__u64 word)
{
	__u64 sum = ~word & (word - 1);

	sum -= sum >> 1 & 0x5555555555555555;
	sum = (sum & 0x3333333333333333) + (sum >> 2 & 0x3333333333333333);
	barrier_var(sum); /* clang 14 crashes if it recognises this as a bit count */
	return ((sum + (sum >> 4)) & 0x0f0f0f0f0f0f0f0f) * 0x0101010101010101 >> 56;
}

/* The next of this CPU's reserved slots. */
struct free_slot {
	struct table_hand *slots;
	__u64 *slot;
	__u32 number;
};

/* Find this CPU's next free slot, without claiming it; returns false if there is none. */
static __always_inline bool find_free_slot(__u32 family, struct free_slot *free_slot)
{
	struct table_hand *slots = cpu_slots(family);

	if (!slots || (unlikely(!slots->spare) && !refill_cpu_slots(family)))
		return false;
	free_slot->slots = slots;
	free_slot->number = slots->word * 64 + lowest_bit(slots->spare);
	free_slot->slot = slot_at(family, free_slot->number);
	return free_slot->slot;
}

/* Remove the slot that find_free_slot() found from this CPU's reserve; returns its number. */
static __always_inline __u32 claim_free_slot(const struct free_slot *free_slot)
{
	free_slot->slots->spare &= free_slot->slots->spare - 1;
	return free_slot->number;
}

/* Read the slot that this CPU will fill next, or the one after it. Called before the lookup of a
 * flow's first packet, it lets the CPU wait for both cache misses at once. */
static __always_inline void prefetch_free_slot(__u32 family, bool is_second)
{
	const struct table_hand *slots = cpu_slots(family);
	const volatile __u64 *slot;

	if (!slots)
		return;
	slot = slot_at(family,
		       slots->word * 64 + lowest_bit(slots->spare & (slots->spare - is_second)));
	for (int i = 0; slot && i < 3; i++)
		(void)slot[i * sizeof(struct table_line) / 8];
}
