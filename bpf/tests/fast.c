// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* The data plane with an extra program that has only the fast path. Tests use it to see which
 * packets take the fast path, because the general path would give the same verdicts. */
#include "cilia.c"

SEC("tc")
int fast_only(struct __sk_buff *ctx)
{
	return fast_from_pod(ctx);
}
