/* SPDX-License-Identifier: Apache-2.0 */
/* Prints the IPv4 addresses that the C library finds for a name, one per line. */
#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>

int main(int count, char **arguments)
{
	struct addrinfo hints = { .ai_family = AF_INET, .ai_socktype = SOCK_STREAM }, *found;

	if (count != 2 || getaddrinfo(arguments[1], NULL, &hints, &found))
		return 1;
	for (; found; found = found->ai_next)
		puts(inet_ntoa(((struct sockaddr_in *)found->ai_addr)->sin_addr));
	return 0;
}
