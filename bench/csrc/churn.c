// SPDX-License-Identifier: BSD-2-Clause
/*
 * Opens TCP connections over loopback as fast as one core can, with IPv4 and IPv6 in turn.
 *
 * `churn VIP4 VIP6 PORT CLIENT4 CLIENT6 server|client` runs until it is killed. Each connection has
 * its own client address and port, counted up from CLIENT4 or CLIENT6. The oldest of OPEN_MAX
 * connections is closed for each new one: by the server with a FIN, or by the client with a reset.
 */
#include <arpa/inet.h>
#include <netdb.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

/* With this many, a connection lives long enough to be announced. */
#define OPEN_MAX 9000
#define PORTS 50000u
#define FIRST_PORT 1024u
#define BACKLOG 1024

struct family {
	struct addrinfo *vip;
	struct addrinfo *client;
	uint32_t *client_low_be;	/* The last four bytes of the client's address. */
	uint32_t opened;
	int listener;
};

struct pair {
	int client;
	int server;
};

static int must(int result, const char *what)
{
	if (result < 0) {
		perror(what);
		exit(1);
	}
	return result;
}

static struct addrinfo *parse(const char *address, const char *port)
{
	const struct addrinfo hints = { .ai_flags = AI_NUMERICHOST, .ai_socktype = SOCK_STREAM };
	struct addrinfo *found;

	must(getaddrinfo(address, port, &hints, &found), address);
	return found;
}

static void set_option(int fd, int level, int name)
{
	const int on = 1;

	must(setsockopt(fd, level, name, &on, sizeof(on)), "setsockopt");
}

static struct family listen_on(const char *vip, const char *port, const char *client)
{
	struct family f = { .vip = parse(vip, port), .client = parse(client, "0") };
	struct sockaddr_in *from4 = (void *)f.client->ai_addr;
	struct sockaddr_in6 *from6 = (void *)f.client->ai_addr;

	f.client_low_be = f.vip->ai_family == AF_INET ? &from4->sin_addr.s_addr :
							&from6->sin6_addr.s6_addr32[3];
	f.listener = must(socket(f.vip->ai_family, SOCK_STREAM, 0), "socket");
	set_option(f.listener, SOL_SOCKET, SO_REUSEADDR);
	must(bind(f.listener, f.vip->ai_addr, f.vip->ai_addrlen), "bind");
	must(listen(f.listener, BACKLOG), "listen");
	return f;
}

static struct pair open_pair(struct family *f)
{
	struct pair pair = { .client = must(socket(f->vip->ai_family, SOCK_STREAM, 0), "socket") };

	if (++f->opened % PORTS == 0)
		*f->client_low_be = htonl(ntohl(*f->client_low_be) + 1);
	/* The port has the same offset in both families' addresses. */
	((struct sockaddr_in *)f->client->ai_addr)->sin_port =
		htons(FIRST_PORT + f->opened % PORTS);
	set_option(pair.client, IPPROTO_IP, IP_FREEBIND);
	must(bind(pair.client, f->client->ai_addr, f->client->ai_addrlen), "bind a client");
	must(connect(pair.client, f->vip->ai_addr, f->vip->ai_addrlen), "connect");
	pair.server = must(accept(f->listener, NULL, NULL), "accept");
	return pair;
}

static void close_pair(struct pair pair, bool by_server)
{
	const struct linger reset = { 1, 0 };

	if (!by_server)
		setsockopt(pair.client, SOL_SOCKET, SO_LINGER, &reset, sizeof(reset));
	close(by_server ? pair.server : pair.client);
	close(by_server ? pair.client : pair.server);
}

int main(int argc, char **argv)
{
	static struct pair pairs[OPEN_MAX];
	struct family families[2];
	struct rlimit files;

	if (argc != 7)
		return 2;
	getrlimit(RLIMIT_NOFILE, &files);
	files.rlim_cur = files.rlim_max;
	setrlimit(RLIMIT_NOFILE, &files);
	for (int i = 0; i < 2; i++)
		families[i] = listen_on(argv[1 + i], argv[3], argv[4 + i]);
	for (uint64_t i = 0;; i++) {
		if (i >= OPEN_MAX)
			close_pair(pairs[i % OPEN_MAX], !strcmp(argv[6], "server"));
		pairs[i % OPEN_MAX] = open_pair(&families[i % 2]);
	}
}
