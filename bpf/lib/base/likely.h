/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Hints by which the compiler lays the way of an established packet out in a row. */
#pragma once

#ifndef likely /* libbpf has them from 1.6 on */
#define likely(claim)   __builtin_expect(!!(claim), 1)
#define unlikely(claim) __builtin_expect(!!(claim), 0)
#endif
