/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Free slots of a table: each CPU takes a word of bits at once, and gives its slots away in a row.
 */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/likely.h"
#include "lib/table/search.h"
#include "maps/table.h"

#define FREE_SEARCHES 256 /* words of bits that are looked at before the table counts as full */

static __always_inline __u64 *bits_at(__u32 family, __u32 word)
{
	__u64 *line = line_at(family, header_of(family)->first_bits + word / 8);

	return line ? line + word % 8 : NULL;
}

static __always_inline struct table_hand *cpu_slots(__u32 family)
{
	return line_at(family, header_of(family)->first_hand + bpf_get_smp_processor_id());
}

/* Give back a slot that no cell names. */
__noinline int release_slot(__u32 family, __u32 slot)
{
	__u64 *bits = bits_at(family, slot / 64);

	if (bits)
		__sync_fetch_and_and(bits, ~(1ULL << slot % 64));
	return 0;
}

/* Move this CPU's empty hand to the next word of bits, or by a stride, and take the slots that are
 * free there; tells whether there were any. */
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

/* Fill this CPU's empty hand; false if the table is full, or nearly so. */
__noinline int refill_cpu_slots(__u32 family)
{
#pragma nounroll
	for (__u32 i = 0; i < FREE_SEARCHES; i++)
		if (scan_free_word(family, i))
			return true;
	return false;
}

/* Number of the lowest bit of a word, 64 of none: the sum of the bits below it. */
static __always_inline __u32 lowest_bit(__u64 word)
{
	__u64 sum = ~word & (word - 1);

	sum -= sum >> 1 & 0x5555555555555555;
	sum = (sum & 0x3333333333333333) + (sum >> 2 & 0x3333333333333333);
	barrier_var(sum); /* clang 14 crashes where it sees what this is */
	return ((sum + (sum >> 4)) & 0x0f0f0f0f0f0f0f0f) * 0x0101010101010101 >> 56;
}

/* Free slot that is next in this CPU's hand. */
struct free_slot {
	struct table_hand *slots;
	__u64 *slot;
	__u32 number;
};

/* Find it, and leave it there; false if there is none. It is read, so that the processor waits for
 * it and for the set of the flow that is looked up next at once. */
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

/* Take it out of the hand; returns its number. */
static __always_inline __u32 claim_free_slot(const struct free_slot *free_slot)
{
	free_slot->slots->spare &= free_slot->slots->spare - 1;
	return free_slot->number;
}

/* Read the slot that this CPU will fill next. Called before the lookup of a flow's first packet, it
 * lets the CPU wait for both cache misses at once. */
static __always_inline void prefetch_free_slot(__u32 family)
{
	const struct table_hand *slots = cpu_slots(family);
	const volatile __u64 *slot;

	slot = slots ? slot_at(family, slots->word * 64 + lowest_bit(slots->spare)) : NULL;
	for (int i = 0; slot && i < 3; i++)
		(void)slot[i * sizeof(struct table_line) / 8];
}
