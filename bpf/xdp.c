// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* Entry point at the drivers of uplinks, over the maps and variables of cilia.c. */
#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "lib/config.h"

char _license[] SEC("license") = "Dual BSD/GPL";

SEC("xdp")
int balance_xdp(struct xdp_md *ctx)
{
	(void)ctx;
	return XDP_PASS;
}
