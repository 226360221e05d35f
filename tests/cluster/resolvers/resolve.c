/* Print the addresses of a name, as the C library resolves it. */
#include <netdb.h>
#include <stdio.h>

int main(int count, char **arguments)
{
	struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *each;
	int error = getaddrinfo(arguments[count - 1], NULL, &hints, &each);
	char text[64];

	if (error)
		return error != EAI_NONAME;
	for (; each; each = each->ai_next)
		if (!getnameinfo(each->ai_addr, each->ai_addrlen, text, sizeof(text), NULL, 0, NI_NUMERICHOST))
			puts(text);
	return 0;
}
