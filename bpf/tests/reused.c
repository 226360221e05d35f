// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* The data plane with a simulated race, for tests: while the third packet of the flow `reused` is
 * accounted, another CPU gives the flow's slot to another flow. Accounting reads the clock. */
#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "lib/table/search.h"

const volatile struct ct4_key reused = {};

__noinline int reuse_slot(void)
{
	struct ct_key key = {};
	struct ct_entry *entry;

	if (!reused.protocol)
		return 0;
	*(struct ct4_key *)&key = reused;
	entry = entry_at(4, find_slot(4, &key));
	if (entry && entry->side[0].packets == 2)
		entry->generation ^= 1, entry->stamp ^= 1;
	return 0;
}

static __always_inline __u64 jiffies_after_reuse(void)
{
	reuse_slot();
	return bpf_jiffies64();
}

#include "lib/table/store.h"

#define coarse_now() ((__u32)jiffies_after_reuse())
#include "lib/ct/entry.h"
#undef coarse_now

#include "cilia.c"
