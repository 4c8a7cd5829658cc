// SPDX-License-Identifier: BSD-2-Clause
/*
 * Runs the baseline AF_XDP loop (plain_loop.h) on one queue.
 *
 * `plain_forwarder INTERFACE` prints "ready" once the socket is bound, and runs until SIGTERM or
 * SIGINT. The kernel selects zero-copy mode if the driver has it, as it does for testpmd.
 */
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <unistd.h>
#include <sys/mman.h>
#include <linux/if_link.h>
#include <linux/if_xdp.h>

#include "plain_loop.h"

/* The number of UMEM frames. It is the default of the kernel's xdpsock sample, and twice the size
 * of the RX ring. */
#define FRAMES 4096u
#define FRAME_BYTES XSK_UMEM__DEFAULT_FRAME_SIZE
#define BIND_TRIES 100
#define BIND_RETRY_US 100000

static volatile sig_atomic_t stopping;

static void stop(int signal_number)
{
	(void)signal_number;
	stopping = 1;
}

static int open_socket(struct forwarder *f, const char *interface)
{
	const struct xsk_socket_config config = {
		.rx_size = XSK_RING_CONS__DEFAULT_NUM_DESCS,
		.tx_size = XSK_RING_PROD__DEFAULT_NUM_DESCS,
		.xdp_flags = XDP_FLAGS_DRV_MODE,
		.bind_flags = XDP_USE_NEED_WAKEUP,
	};
	const struct xsk_umem_config umem_config = {
		.fill_size = FRAMES,
		.comp_size = XSK_RING_CONS__DEFAULT_NUM_DESCS,
		.frame_size = FRAME_BYTES,
	};
	size_t bytes = (size_t)FRAMES * FRAME_BYTES;
	uint32_t index;
	int rc;

	f->memory = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	if (f->memory == MAP_FAILED)
		return -errno;
	rc = xsk_umem__create(&f->umem, f->memory, bytes, &f->fill, &f->completion,
			      &umem_config);
	if (rc)
		return rc;
	/* The ring is filled before the bind. igb takes its buffers then, and otherwise has none
	 * with which a frame could wake it. */
	if (xsk_ring_prod__reserve(&f->fill, FRAMES, &index) != FRAMES)
		return -ENOSPC;
	for (uint32_t i = 0; i < FRAMES; i++)
		*xsk_ring_prod__fill_addr(&f->fill, index + i) = (uint64_t)i * FRAME_BYTES;
	xsk_ring_prod__submit(&f->fill, FRAMES);
	return xsk_socket__create(&f->socket, interface, 0, f->umem, &f->rx, &f->tx, &config);
}

int main(int argc, char **argv)
{
	struct forwarder forwarder = {};
	int rc;

	if (argc != 2) {
		fprintf(stderr, "usage: %s INTERFACE\n", argv[0]);
		return 2;
	}
	signal(SIGTERM, stop);
	signal(SIGINT, stop);
	rc = open_socket(&forwarder, argv[1]);
	/* The kernel releases the previous socket's queue later, in a work item (xp_put_pool()). */
	for (int tries = 1; rc == -EBUSY && tries < BIND_TRIES && !stopping; tries++) {
		xsk_umem__delete(forwarder.umem);
		munmap(forwarder.memory, (size_t)FRAMES * FRAME_BYTES);
		forwarder = (struct forwarder){};
		usleep(BIND_RETRY_US);
		rc = open_socket(&forwarder, argv[1]);
	}
	if (rc) {
		fprintf(stderr, "%s: %s\n", argv[1], strerror(-rc));
	} else {
		puts("ready");
		fflush(stdout);
		while (!stopping)
			plain_turn(&forwarder);
	}
	if (forwarder.socket)
		xsk_socket__delete(forwarder.socket);
	if (forwarder.umem)
		xsk_umem__delete(forwarder.umem);
	return rc ? 1 : 0;
}
