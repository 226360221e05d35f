/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Event budgets: token buckets that keep a flood from or to one pod from hiding the events of other
 * pods.
 *
 * Each pod's device has one budget for each hook. A flood from a pod uses the budget of the hook at
 * which the pod sends. A flood to a pod uses that pod's budget for the hook at which it arrives.
 *
 * The node has a budget too. When it is empty, a device that has spent more than half of its own
 * budget gets no event. Many floods together therefore cannot overload the reader, and quiet pods
 * still get their events. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/likely.h"
#include "maps/event.h"
#include "maps/metrics.h"

/* Add the credit for the time since the last refill. Two CPUs may both refill a budget for the same
 * tick, and a refill may overwrite another CPU's spending. The worst case is a few extra events. */
static __always_inline void refill(struct event_budget *budget, __u32 now, __u32 rate, __u32 burst)
{
	__u64 max = (__u64)burst * ticks_per_second, credit;

	if (likely(budget->refilled == now))
		return;
	credit = budget->credit + (__u64)(now - budget->refilled) * rate;
	budget->credit = credit < max ? credit : max;
	budget->refilled = now;
}

/* Return the budget of a pod's device at a hook. `ifindex` is 0 if no pod is known. The result is
 * never NULL. */
static __always_inline struct event_budget *budget_of(__u32 ifindex, __u32 hook)
{
	__u32 index = ifindex % EVENT_LINKS * HOOKS + hook;

	return bpf_map_lookup_elem(&cilia_event_budgets, &index);
}

/* Spend the credit for one event of a device; returns false if the event is over budget. */
static __always_inline bool spend_budget(__u32 ifindex, __u32 hook)
{
	__u32 index = SHARED_BUDGET_NODE, now = coarse_now();
	struct event_budget *node = bpf_map_lookup_elem(&cilia_event_budgets, &index);
	struct event_budget *own = budget_of(ifindex, hook);

	if (!own || !node)
		return true;
	refill(own, now, event_rate, event_burst);
	if (own->credit < ticks_per_second)
		return false;
	if (node_event_rate) {
		refill(node, now, node_event_rate, node_event_burst);
		if (node->credit >= ticks_per_second)
			node->credit -= ticks_per_second;
		else if (own->credit < event_burst * ticks_per_second / 2)
			return false;
	}
	own->credit -= ticks_per_second;
	return true;
}
