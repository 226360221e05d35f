// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* The data plane with a program that has nothing but the front path, for tests of what takes it:
 * the long way would give the same verdicts. */
#include "cilia.c"

SEC("tc")
int fast_only(struct __sk_buff *ctx)
{
	return fast_from_pod(ctx);
}
