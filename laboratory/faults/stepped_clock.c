/* SPDX-License-Identifier: Apache-2.0 */
/* An LD_PRELOAD library that steps a process's wall clock by CLOCK_STEP seconds at the Unix time
 * CLOCK_STEP_AT. As with an NTP step, monotonic clocks are unaffected.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <sys/time.h>
#include <time.h>

static long setting(const char *name)
{
	const char *text = getenv(name);

	return text ? atol(text) : 0;
}

int clock_gettime(clockid_t clock, struct timespec *now)
{
	static int (*kernel)(clockid_t, struct timespec *);
	static long step, at;
	int failed;

	if (!kernel) {
		step = setting("CLOCK_STEP");
		at = setting("CLOCK_STEP_AT");
		kernel = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
	}
	failed = kernel(clock, now);
	if (!failed && clock == CLOCK_REALTIME && now->tv_sec >= at)
		now->tv_sec += step;
	return failed;
}

int gettimeofday(struct timeval *restrict now, void *restrict zone)
{
	struct timespec precise;

	(void)zone;
	if (clock_gettime(CLOCK_REALTIME, &precise))
		return -1;
	now->tv_sec = precise.tv_sec;
	now->tv_usec = precise.tv_nsec / 1000;
	return 0;
}

time_t time(time_t *result)
{
	struct timespec precise;

	clock_gettime(CLOCK_REALTIME, &precise);
	if (result)
		*result = precise.tv_sec;
	return precise.tv_sec;
}
