// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* Baseline for bench.datapath: the least work that any data plane with conntrack must do. */
#include "minimal.h"

char _license[] SEC("license") = "Dual BSD/GPL";

SEC("tc")
int minimal(struct __sk_buff *ctx)
{
	struct ends ends;

	return read_ends(ctx, &ends) ? forward_between(&ends) : TC_ACT_UNSPEC;
}
