// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* Backend selection in isolation, for tests. The frame carries the request, and is overwritten with
 * the selected backend. */
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <bpf/bpf_helpers.h>

#include "lib/lb/backend.h"

#define NO_FRONTEND 1

char _license[] SEC("license") = "Dual BSD/GPL";

SEC("tc")
int read_clock(struct __sk_buff *ctx)
{
	(void)ctx;
	return coarse_now();
}

/* Select a backend for the struct lb_selection that follows the Ethernet header, and add the flow
 * to the backend's load; returns 0, NO_FRONTEND or a drop reason. */
SEC("tc")
int choose(struct __sk_buff *ctx)
{
	struct lb_selection selection;
	int verdict;

	if (bpf_skb_load_bytes(ctx, ETH_HLEN, &selection, sizeof(selection)) ||
	    !find_frontend(&selection))
		return NO_FRONTEND;
	verdict = choose_backend(&selection);
	if (verdict)
		return -verdict;
	add_load(&selection.backend, 1);
	return bpf_skb_store_bytes(ctx, ETH_HLEN, &selection.backend, sizeof(selection.backend), 0);
}
