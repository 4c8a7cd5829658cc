/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * An HTTP client whose last segments arrive after the proxy's socket is gone.
 *
 *     late_client ADDRESS PORT CONNECTIONS SECONDS
 *
 * Each connection waits until it is announced, sends one request, and reads until the proxy closes.
 * Then it sends three segments at once, the last with its FIN. The first makes the proxy's kernel
 * reset the connection, so the others are late, as they would be from a distant client. The totals
 * are printed in h2load's format.
 */
#include <arpa/inet.h>
#include <err.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#define CONNECTIONS_MAX 1000	/* These fit the usual limit of descriptors. */
#define WAIT_US 300000		/* The agent announces sessions every 100 ms. */
#define LATE_BYTES 3200		/* This is just over two segments at an MTU of 1600. */

static const char request[] = "GET /small HTTP/1.1\r\nHost: vip\r\nConnection: close\r\n\r\n";

static int open_connection(const struct sockaddr_in *proxy)
{
	int fd = socket(AF_INET, SOCK_STREAM, 0);

	if (fd < 0 || connect(fd, (const struct sockaddr *)proxy, sizeof(*proxy)))
		err(1, "connect");
	return fd;
}

/* Ends a connection that has sent its request, and returns the length of the response. */
static size_t finish(int fd)
{
	static char buffer[LATE_BYTES];
	const int on = 1;
	size_t total = 0;
	ssize_t len;

	while ((len = read(fd, buffer, sizeof(buffer))) > 0)
		total += (size_t)len;
	if (len < 0 || !total || setsockopt(fd, IPPROTO_TCP, TCP_CORK, &on, sizeof(on)) ||
	    write(fd, buffer, sizeof(buffer)) < 0)
		err(1, "response");
	close(fd);
	return total;
}

int main(int argc, char **argv)
{
	struct sockaddr_in proxy = { .sin_family = AF_INET };
	size_t responses = 0, bytes = 0;
	int fds[CONNECTIONS_MAX], count;

	if (argc != 5 || !inet_aton(argv[1], &proxy.sin_addr) ||
	    (count = atoi(argv[3])) > CONNECTIONS_MAX)
		errx(2, "usage: late_client ADDRESS PORT CONNECTIONS SECONDS");
	proxy.sin_port = htons((uint16_t)atoi(argv[2]));
	for (time_t end = time(NULL) + atoi(argv[4]); time(NULL) < end;) {
		for (int i = 0; i < count; i++)
			fds[i] = open_connection(&proxy);
		usleep(WAIT_US);
		for (int i = 0; i < count; i++)
			if (write(fds[i], request, sizeof(request) - 1) < 0)
				err(1, "request");
		for (int i = 0; i < count; i++, responses++)
			bytes += finish(fds[i]);
	}
	printf("requests: %zu succeeded, 0 failed, 0 errored, 0 timeout\n", responses);
	printf("traffic: (%zu) total\n", bytes);
	return 0;
}
