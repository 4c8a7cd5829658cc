// SPDX-License-Identifier: BSD-2-Clause
/*
 * Runs thousands of HTTP clients in one process. Each measures its own waits, as in clients.py.
 *
 *   many_clients VIP PORT BODY FIRST COUNT TOTAL PAUSE_MS LAST_MS PATIENCE_MS RATE ADDRESS...
 *
 * The process runs COUNT of the TOTAL clients, starting with number FIRST. A client sends its next
 * request PAUSE_MS to 2 * PAUSE_MS after a response, whose body has BODY bytes. The first
 * connections are opened at no more than RATE per second. The process prints "ready" once every
 * client has had a response, and starts to measure. After a line on standard input, each client
 * sends a final request within LAST_MS, and the process prints one line per client:
 *
 *   SERVED_MS NOTIFIED_MS BROKEN ANSWERS FIRST_OWNER WAS_SILENT [OWNER@MS ...]
 *
 * SERVED_MS is the longest wait for a response, and NOTIFIED_MS the longest wait for either a
 * response or an error. WAS_SILENT is 1 if the client gave up on a request that TCP had nothing to
 * retransmit for. Each OWNER@MS is a reset, with its time by CLOCK_MONOTONIC.
 *
 * A silent client gives up after LIMIT_MS. Others give up after PATIENCE_MS, which may be longer.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <linux/sockios.h>
#include <netinet/tcp.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

/* The wait after which a silent client gives up. It must match LIMIT_S in measured.py. */
#define LIMIT_MS 15000
/* The delay before a client reconnects. It must match RETRY_S in clients.py. */
#define RETRY_MS 100
#define FIRST_PORT 2000
#define PORTS 60000
#define SCAN_MS 10	/* The interval between two scans for clients that are due. */
/* The most clients that may wait for their first response at once. On a busy machine, this limit
 * slows down the opening of connections. */
#define OPENING_MAX 64
#define RESETS_MAX 4	/* The number of resets that are recorded per client. */
#define NOBODY -1

enum state { CLOSED, CONNECTING, IDLE, WAITING };

struct client {
	int fd;
	uint32_t wait_start_ms;	/* When the current wait for a response began. */
	uint32_t served_ms, notified_ms, error_after_ms;
	uint16_t opened, broken, answers, left;	/* `left` counts the body bytes still expected. */
	uint8_t state, newlines, resets;
	bool is_waiting, is_notified, is_done, was_silent;
	int16_t owner, first_owner;
	struct {
		int16_t owner;
		uint32_t at_ms;
	} reset[RESETS_MAX];
};

static struct client *clients;
/* When each client acts next. This is a separate array because every scan reads all of it. */
static uint32_t *due_ms;
static int count, first, total, body, poller, undone, opening;
static uint32_t pause_ms, last_ms, patience_ms;
static struct sockaddr_storage vip, *sources;
static socklen_t address_len;
static int source_count;
static char request[] = "GET /one-segment HTTP/1.1\r\nHost: vip\r\n\r\n";

static uint32_t now_ms(void)
{
	struct timespec now;

	clock_gettime(CLOCK_MONOTONIC, &now);
	return (uint32_t)(now.tv_sec * 1000 + now.tv_nsec / 1000000);
}

static void act_in(int i, uint32_t delay_ms)
{
	due_ms[i] = now_ms() + delay_ms;
}

static uint32_t max(uint32_t one, uint32_t other)
{
	return one > other ? one : other;
}

static void drop(struct client *c)
{
	if (c->state != CLOSED)
		close(c->fd);
	c->state = CLOSED;
	c->owner = NOBODY;
}

static void finish_wait(int i, uint32_t waited_ms)
{
	struct client *c = &clients[i];

	c->served_ms = max(c->served_ms, waited_ms);
	c->notified_ms = max(c->notified_ms, c->is_notified ? c->error_after_ms : waited_ms);
	c->is_waiting = false;
	if (!c->answers) {	/* Fail, or the test would silently run with fewer clients. */
		fprintf(stderr, "a client had no answer to its first request\n");
		exit(1);
	}
	undone -= !c->is_done;
	c->is_done = true;
	act_in(i, pause_ms + (uint32_t)random() % pause_ms);
}

static void send_request(int i)
{
	struct client *c = &clients[i];

	c->newlines = 0;
	c->left = (uint16_t)body;
	c->state = WAITING;
	if (send(c->fd, request, sizeof(request) - 1, MSG_NOSIGNAL) < 0) {
		/* epoll reports the error as well, and it is handled there. */
	}
}

/* Connects from the client's own address and next port, which are the same in each play. */
static void open_next(int i)
{
	struct client *c = &clients[i];
	int number = first + i, each = PORTS * source_count / total, one = 1;
	int port = number / source_count * each + c->opened++ % each;
	struct sockaddr_storage source = sources[number % source_count];
	struct epoll_event wanted = { .events = EPOLLIN | EPOLLOUT | EPOLLET };

	wanted.data.u32 = (uint32_t)i;
	((struct sockaddr_in *)&source)->sin_port = htons((uint16_t)(FIRST_PORT + port));
	c->fd = socket(vip.ss_family, SOCK_STREAM | SOCK_NONBLOCK, 0);
	if (c->fd < 0) {
		perror("socket");
		exit(1);
	}
	setsockopt(c->fd, SOL_SOCKET, SO_REUSEADDR, &one, sizeof(one));
	setsockopt(c->fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof(one));
	c->state = CONNECTING;
	if (bind(c->fd, (struct sockaddr *)&source, address_len) ||
	    (connect(c->fd, (struct sockaddr *)&vip, address_len) && errno != EINPROGRESS)) {
		drop(c);	/* The port is still in use. */
		act_in(i, RETRY_MS);
		return;
	}
	epoll_ctl(poller, EPOLL_CTL_ADD, c->fd, &wanted);
}

static void on_error(int i, int error)
{
	struct client *c = &clients[i];
	uint32_t now = now_ms();

	c->broken++;
	if (error == ECONNRESET && c->resets < RESETS_MAX) {
		c->reset[c->resets].owner = c->owner;
		c->reset[c->resets++].at_ms = now;
	}
	if (c->is_waiting && !c->is_notified) {
		c->is_notified = true;
		c->error_after_ms = now - c->wait_start_ms;
	}
	drop(c);
	if (c->is_waiting)
		act_in(i, RETRY_MS);
}

/* Handles a client that is due: it starts a request, retries, or gives up. */
static void act(int i)
{
	struct client *c = &clients[i];
	uint32_t now = now_ms();

	if (!c->is_waiting) {
		if (!c->answers && opening >= OPENING_MAX)
			return;
		opening += !c->answers;
		c->is_waiting = true;
		c->is_notified = false;
		c->wait_start_ms = now;
	}
	due_ms[i] = c->wait_start_ms + LIMIT_MS;
	if (now - c->wait_start_ms >= LIMIT_MS) {
		int unacknowledged;
		bool is_silent = c->answers && c->state == WAITING &&
				 !ioctl(c->fd, SIOCOUTQ, &unacknowledged) && !unacknowledged;

		if (is_silent || now - c->wait_start_ms >= patience_ms) {
			c->was_silent |= is_silent;
			drop(c);
			finish_wait(i, is_silent ? LIMIT_MS : patience_ms);
			return;
		}
		act_in(i, RETRY_MS);
	}
	if (c->state == CLOSED)
		open_next(i);
	else if (c->state == IDLE)
		send_request(i);
}

static void read_answer(int i, const char *data, ssize_t len)
{
	struct client *c = &clients[i];
	const char *host = memmem(data, (size_t)len, "X-Host: ", 8);

	if (host)
		c->owner = (int16_t)atoi(host + 8);
	for (; len && c->newlines < 2; data++, len--)
		if (*data == '\n')
			c->newlines++;
		else if (*data != '\r')
			c->newlines = 0;
	c->left -= (uint16_t)(len < c->left ? len : c->left);
	if (c->newlines < 2 || c->left)
		return;
	c->state = IDLE;
	opening -= !c->answers++;
	finish_wait(i, now_ms() - c->wait_start_ms);
}

static void on_ready(int i, uint32_t events)
{
	struct client *c = &clients[i];
	socklen_t len = sizeof(int);
	char data[2048];
	int error = 0;

	if (c->state == CONNECTING && events & (EPOLLOUT | EPOLLERR | EPOLLHUP)) {
		getsockopt(c->fd, SOL_SOCKET, SO_ERROR, &error, &len);
		if (error)
			on_error(i, error);
		else
			send_request(i);
	}
	while (c->state == IDLE || c->state == WAITING) {
		ssize_t got = read(c->fd, data, sizeof(data));

		if (got < 0 && errno == EAGAIN)
			return;
		if (got > 0)
			read_answer(i, data, got);
		else
			on_error(i, got < 0 ? errno : 0);
	}
}

static void read_address(const char *text, struct sockaddr_storage *to, uint16_t port)
{
	struct sockaddr_in6 *six = (struct sockaddr_in6 *)to;
	struct sockaddr_in *four = (struct sockaddr_in *)to;

	memset(to, 0, sizeof(*to));
	four->sin_port = htons(port);	/* The port has the same offset in both families. */
	if (inet_pton(AF_INET, text, &four->sin_addr) == 1) {
		to->ss_family = AF_INET;
		address_len = sizeof(*four);
	} else if (inet_pton(AF_INET6, text, &six->sin6_addr) == 1) {
		to->ss_family = AF_INET6;
		address_len = sizeof(*six);
	} else {
		fprintf(stderr, "%s is no address\n", text);
		exit(2);
	}
}

static void run_until_done(void)
{
	struct epoll_event events[512];
	bool has_line = false;	/* Whether a line has arrived on standard input. */
	uint32_t scanned_ms = 0;

	while (undone > 0 && !has_line) {
		int got = epoll_wait(poller, events, 512, SCAN_MS);

		/* Handle every event, because edge-triggered epoll reports each only once. */
		for (int n = 0; n < got; n++)
			if (events[n].data.u32 != (uint32_t)NOBODY)
				on_ready((int)events[n].data.u32, events[n].events);
			else
				has_line = true;
		if (now_ms() - scanned_ms < SCAN_MS)
			continue;
		scanned_ms = now_ms();
		for (int i = 0; i < count; i++)
			if ((int32_t)(due_ms[i] - scanned_ms) <= 0)
				act(i);
	}
}

int main(int argc, char **argv)
{
	struct epoll_event input = { .events = EPOLLIN, .data.u32 = (uint32_t)NOBODY };
	const struct linger reset = { .l_onoff = 1 };
	char line[16];
	double rate;

	if (argc < 12)
		return 2;
	read_address(argv[1], &vip, (uint16_t)atoi(argv[2]));
	body = atoi(argv[3]), first = atoi(argv[4]), count = atoi(argv[5]), total = atoi(argv[6]);
	pause_ms = (uint32_t)atoi(argv[7]), last_ms = (uint32_t)atoi(argv[8]);
	patience_ms = (uint32_t)atoi(argv[9]), rate = atof(argv[10]);
	source_count = argc - 11;
	sources = calloc((size_t)source_count, sizeof(*sources));
	clients = calloc((size_t)count, sizeof(*clients));
	due_ms = calloc((size_t)count, sizeof(*due_ms));
	for (int i = 0; i < source_count; i++)
		read_address(argv[11 + i], &sources[i], 0);
	srandom((unsigned int)first);
	poller = epoll_create1(0);
	for (int i = 0; i < count; i++) {
		clients[i].owner = NOBODY;
		act_in(i, (uint32_t)(i * 1000 / rate));
	}
	undone = count;
	run_until_done();
	for (int i = 0; i < count; i++) {	/* Discard the measurements of the ramp-up. */
		struct client *c = &clients[i];

		c->served_ms = c->notified_ms = 0;
		c->broken = c->resets = 0;
		c->first_owner = c->owner;
	}
	puts("ready");
	fflush(stdout);
	epoll_ctl(poller, EPOLL_CTL_ADD, STDIN_FILENO, &input);
	undone = 1;	/* No client decrements this, so the loop runs until the line arrives. */
	run_until_done();
	if (!fgets(line, sizeof(line), stdin))
		return 1;
	epoll_ctl(poller, EPOLL_CTL_DEL, STDIN_FILENO, NULL);
	undone = count;
	for (int i = 0; i < count; i++) {
		clients[i].is_done = false;
		if (!clients[i].is_waiting)
			act_in(i, (uint32_t)random() % last_ms);
	}
	run_until_done();
	for (int i = 0; i < count; i++) {
		const struct client *c = &clients[i];

		printf("%u %u %u %u %d %d", c->served_ms, c->notified_ms, c->broken, c->answers,
		       c->first_owner, c->was_silent);
		for (int n = 0; n < c->resets; n++)
			printf(" %d@%u", c->reset[n].owner, c->reset[n].at_ms);
		puts("");
		/* Close with a reset, or the socket would outlive the play by a minute. */
		if (c->state != CLOSED)
			setsockopt(c->fd, SOL_SOCKET, SO_LINGER, &reset, sizeof(reset));
	}
	return 0;
}
