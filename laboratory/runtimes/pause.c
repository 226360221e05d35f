/* SPDX-License-Identifier: Apache-2.0 */
/* Sleeps until SIGTERM, to keep a test container's network namespace alive. */
#include <signal.h>
#include <stdlib.h>
#include <unistd.h>

int main(void)
{
	signal(SIGTERM, exit);
	for (;;)
		pause();
}
