/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Memory barriers, for state that CPUs and the agent share without a lock.
 *
 * x86-64 keeps loads in order with loads, and stores with stores. arm64 does neither, except that a
 * load follows the load from which its address was computed. BPF in Linux 6.1 has no barrier,
 * load-acquire or store-release, so an atomic exchange takes their place. The arm64 JIT of Linux
 * 6.1 and 6.12 (arch/arm64/net/bpf_jit_comp.c) translates atomics like this:
 *
 *   BPF operation      with LSE atomics   without them         full barrier
 *   exchange           SWPAL              LDXR, STLXR, DMB     yes
 *   compare-and-swap   CASAL              LDXR, STLXR, DMB     only if it swaps
 *   result used        LDADDAL etc.       LDXR, STLXR, DMB     yes
 *   result not used    STADD etc.         LDXR, STXR           no
 *
 * Only a build for x86-64 leaves the barriers out, and the loader refuses that build on any other
 * processor (cilia/kernel/datapath/objects.py). */
#pragma once

#include <linux/types.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#ifdef __TARGET_ARCH_x86
#define HAS_WEAK_ORDER false
const bool needs_x86_memory_order = true;
#else
#define HAS_WEAK_ORDER true
#endif

/* Keep the CPU from moving a load across an earlier load, or a store across an earlier store. On
 * x86-64 this is nothing, not even a compiler barrier. It is therefore for accesses that the
 * compiler keeps in order anyway: volatile accesses, and accesses on either side of a call.
 *
 * The exchanged word is on the stack, so that CPUs do not contend for it. */
static __always_inline void cpu_barrier(void)
{
#if HAS_WEAK_ORDER
	__u32 word = 0;

	/* The compiler must assume that the word is shared, or it removes the exchange. */
	asm volatile("" : : "r"(&word) : "memory");
	__sync_lock_test_and_set(&word, 0);
	barrier();
#endif
}

/* Keep both the compiler and the CPU from reordering loads with loads, or stores with stores. */
static __always_inline void memory_barrier(void)
{
	barrier();
	cpu_barrier();
}
