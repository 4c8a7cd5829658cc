/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Wraps the calls of libxdp and libbpf that cffi cannot make by itself, and probes the kernel.
 *
 * Only the cffi module includes this file. pyxdp_gossip/_native/libxdp_build.py declares what
 * Python may call.
 */
#ifndef XG_IO_LIBXDP_CALLS_H
#define XG_IO_LIBXDP_CALLS_H

#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
#include <linux/if_link.h>
#include <bpf/bpf.h>
#include <bpf/libbpf.h>
#include <xdp/libxdp.h>
#include <xdp/xsk.h>
#include <sys/socket.h>
#include <sys/syscall.h>

#include "io/kfunc_linker.h"

#ifndef XDP_USE_SG	/* Linux 6.6 */
#define XDP_USE_SG (1 << 4)
#endif
#ifndef SOL_XDP
#define SOL_XDP 283
#endif

/* The end of the verifier's log has its reason, so only the end of a message is kept. */
#define XG_MESSAGE_MAX 1024

static __thread char messages[8 * XG_MESSAGE_MAX];

/* Appends a message to `messages`, and drops their older half if it does not fit. */
static int keep(const char *format, va_list arguments)
{
	char *text;
	int length = vasprintf(&text, format, arguments);

	if (length < 0)
		return length;
	if (strlen(messages) + XG_MESSAGE_MAX >= sizeof(messages))
		memmove(messages, messages + sizeof(messages) / 2, sizeof(messages) / 2);
	strcat(messages, text + (length > XG_MESSAGE_MAX ? length - XG_MESSAGE_MAX : 0));
	free(text);
	return length;
}

static int keep_message(enum libbpf_print_level level, const char *format, va_list arguments)
{
	return level == LIBBPF_WARN ? keep(format, arguments) : 0;
}

static int keep_message_of_libxdp(enum libxdp_print_level level, const char *format,
				  va_list arguments)
{
	return level == LIBXDP_WARN ? keep(format, arguments) : 0;
}

static void xg_capture_messages(void) { libbpf_set_print(keep_message); }
static void xg_capture_libxdp(void) { libxdp_set_print(keep_message_of_libxdp); }
static const char *xg_messages(void) { return messages; }
static void xg_clear_message(void) { messages[0] = 0; }

static int xg_link_create(int program_fd, int target, int attach_type, uint32_t flags)
{
	LIBBPF_OPTS(bpf_link_create_opts, options, .flags = flags);

	return bpf_link_create(program_fd, target, attach_type, &options);
}

/* Gets a link's program id and its target, which is an ifindex or a cgroup id. The target is 0
 * if the interface or cgroup no longer exists. */
static int xg_link_target(int link_fd, uint64_t *target, uint32_t *program_id)
{
	struct bpf_link_info info = {};
	uint32_t len = sizeof(info);
	int rc = bpf_obj_get_info_by_fd(link_fd, &info, &len);

	*target = info.type == BPF_LINK_TYPE_XDP ? info.xdp.ifindex : info.cgroup.cgroup_id;
	*program_id = info.prog_id;
	return rc;
}

static int silent(enum libxdp_print_level level, const char *format, va_list arguments)
{
	return 0;
}

/* Lists the names of an interface's XDP programs, also those behind libxdp's dispatcher. */
static int xg_attached_names(int ifindex, char *names, size_t size)
{
	struct xdp_program *program = NULL;
	struct xdp_multiprog *all;
	size_t used = 0;

	libxdp_set_print(silent);
	names[0] = 0;
	all = xdp_multiprog__get_from_ifindex(ifindex);
	if (libxdp_get_error(all))
		return (int)libxdp_get_error(all);
	if (xdp_multiprog__is_legacy(all))
		snprintf(names, size, "%s", xdp_program__name(xdp_multiprog__main_prog(all)));
	else
		while ((program = xdp_multiprog__next_prog(program, all)) && used < size)
			used += (size_t)snprintf(names + used, size - used, "%s%s",
						 used ? ", " : "", xdp_program__name(program));
	xdp_multiprog__close(all);
	return 0;
}

#define XG_NODES 1024
/* From linux/mempolicy.h. This policy falls back to other nodes if the node is full. */
#define XG_MPOL_PREFERRED 1

/* Makes the area's untouched pages prefer this NUMA node. */
static int xg_prefer_node(void *area, uint64_t size, uint32_t node)
{
	unsigned long mask[XG_NODES / (8 * sizeof(unsigned long))] = { 0 };
	const uint32_t bits = 8 * sizeof(unsigned long);

	if (node >= XG_NODES)
		return -EINVAL;
	mask[node / bits] = 1ul << (node % bits);
	/* The kernel reads only maxnode - 1 bits of the mask. */
	return syscall(SYS_mbind, area, size, XG_MPOL_PREFERRED, mask, XG_NODES + 1, 0) ? -errno
											: 0;
}

/* Closes the object that a probe has created. Returns 0, or the probe's -errno. */
static int probed(int fd)
{
	if (fd < 0)
		return fd;
	close(fd);
	return 0;
}

/* Loads and unloads a minimal XDP program, because libbpf's own probes report a missing
 * privilege as a missing feature. Returns 0 or -errno. */
static int xg_probe_xdp(void)
{
	static const struct bpf_insn pass[] = {
		{ .code = BPF_ALU64 | BPF_MOV | BPF_K, .dst_reg = 0, .imm = XDP_PASS },
		{ .code = BPF_JMP | BPF_EXIT },
	};

	return probed(bpf_prog_load(BPF_PROG_TYPE_XDP, "xg_probe", "BSD", pass, 2, NULL));
}

/* Probes whether XDP programs may call bpf_probe_read_kernel(). A kernel in the lockdown mode
 * "confidentiality" refuses it (bpf_base_func_proto() in kernel/bpf/helpers.c, Linux 6.1 to
 * 7.3). Returns 0 or -errno. */
static int xg_probe_kernel_read(void)
{
	static const struct bpf_insn read[] = {
		{ .code = BPF_ALU64 | BPF_MOV | BPF_X, .dst_reg = 1, .src_reg = 10 },
		{ .code = BPF_ALU64 | BPF_ADD | BPF_K, .dst_reg = 1, .imm = -8 },
		{ .code = BPF_ALU64 | BPF_MOV | BPF_K, .dst_reg = 2, .imm = 8 },
		{ .code = BPF_ALU64 | BPF_MOV | BPF_K, .dst_reg = 3, .imm = 0 },
		{ .code = BPF_JMP | BPF_CALL, .imm = BPF_FUNC_probe_read_kernel },
		{ .code = BPF_ALU64 | BPF_MOV | BPF_K, .dst_reg = 0, .imm = XDP_PASS },
		{ .code = BPF_JMP | BPF_EXIT },
	};

	return probed(bpf_prog_load(BPF_PROG_TYPE_XDP, "xg_probe", "GPL", read, 7, NULL));
}

/* Probes whether XDP programs may call bpf_xdp_adjust_meta(). Returns 0 or -errno. */
static int xg_probe_adjust_meta(void)
{
	static const struct bpf_insn adjust[] = {
		{ .code = BPF_ALU64 | BPF_MOV | BPF_K, .dst_reg = 2, .imm = -4 },
		{ .code = BPF_JMP | BPF_CALL, .imm = BPF_FUNC_xdp_adjust_meta },
		{ .code = BPF_ALU64 | BPF_MOV | BPF_K, .dst_reg = 0, .imm = XDP_PASS },
		{ .code = BPF_JMP | BPF_EXIT },
	};

	return probed(bpf_prog_load(BPF_PROG_TYPE_XDP, "xg_probe", "GPL", adjust, 4, NULL));
}

/* Probes for XDP_USE_SG by binding to a nonexistent device. The kernel validates the flags
 * before the device, so ENODEV means that it supports the flag. */
static int xg_probe_multi_buffer(void)
{
	struct sockaddr_xdp nowhere = {
		.sxdp_family = AF_XDP, .sxdp_flags = XDP_USE_SG, .sxdp_ifindex = INT32_MAX,
	};
	int fd = socket(AF_XDP, SOCK_RAW, 0), rc;

	if (fd < 0)
		return -errno;
	rc = bind(fd, (struct sockaddr *)&nowhere, sizeof(nowhere)) ? -errno : 0;
	close(fd);
	return rc == -ENODEV ? 0 : rc;
}

/* Returns the fd of a new bpf_tail_call() array that holds this program, or -errno. */
static int xg_chain_to(int program_fd)
{
	uint32_t first = 0;
	int fd = bpf_map_create(BPF_MAP_TYPE_PROG_ARRAY, "next_program", 4, 4, 1, NULL), rc;

	if (fd < 0)
		return fd;
	rc = bpf_map_update_elem(fd, &first, &program_fd, BPF_ANY);
	if (rc) {
		close(fd);
		return rc;
	}
	return fd;
}

/* Probes whether an XDP program loaded with these flags may tail-call the program in the array.
 * The kernel compares the two programs when it loads the caller. Returns 0 or -errno. */
static int xg_may_chain(int chain_fd, uint32_t flags)
{
	LIBBPF_OPTS(bpf_prog_load_opts, options, .prog_flags = flags,
		    .expected_attach_type = BPF_XDP);	/* libbpf sets this for objects. */
	const struct bpf_insn chain[] = {
		{ .code = BPF_LD | BPF_DW | BPF_IMM, .dst_reg = 2, .src_reg = BPF_PSEUDO_MAP_FD,
		  .imm = chain_fd },
		{ 0 },
		{ .code = BPF_ALU64 | BPF_MOV | BPF_K, .dst_reg = 3, .imm = 0 },
		{ .code = BPF_JMP | BPF_CALL, .imm = BPF_FUNC_tail_call },
		{ .code = BPF_ALU64 | BPF_MOV | BPF_K, .dst_reg = 0, .imm = XDP_PASS },
		{ .code = BPF_JMP | BPF_EXIT },
	};

	return probed(bpf_prog_load(BPF_PROG_TYPE_XDP, "xg_probe", "BSD", chain, 6, &options));
}

static int xg_probe_map(int type, uint32_t key, uint32_t value, uint32_t entries,
			uint32_t flags)
{
	LIBBPF_OPTS(bpf_map_create_opts, options, .map_flags = flags);

	return probed(bpf_map_create(type, "xg_probe", key, value, entries, &options));
}

static int xg_umem_create(struct xsk_umem **umem, void *area, uint64_t size,
			  struct xsk_ring_prod *fill, struct xsk_ring_cons *completion,
			  uint32_t fill_size, uint32_t completion_size, uint32_t frame_size)
{
	struct xsk_umem_config config = {
		.fill_size = fill_size, .comp_size = completion_size, .frame_size = frame_size,
	};

	return xsk_umem__create(umem, area, size, fill, completion, &config);
}

static int xg_socket_create(struct xsk_socket **socket, const char *interface,
			    uint32_t queue, struct xsk_umem *umem, struct xsk_ring_cons *rx,
			    struct xsk_ring_prod *tx, struct xsk_ring_prod *fill,
			    struct xsk_ring_cons *completion, uint32_t rx_size,
			    uint32_t tx_size, uint16_t bind_flags)
{
	struct xsk_socket_config config = {
		.rx_size = rx_size, .tx_size = tx_size, .bind_flags = bind_flags,
		.libbpf_flags = XSK_LIBBPF_FLAGS__INHIBIT_PROG_LOAD,
	};

	libxdp_set_print(silent);
	return xsk_socket__create_shared(socket, interface, queue, umem, rx, tx, fill,
					 completion, &config);
}

static int xg_socket_is_zero_copy(int fd)
{
	struct xdp_options options = {};
	socklen_t len = sizeof(options);

	if (getsockopt(fd, SOL_XDP, XDP_OPTIONS, &options, &len))
		return -errno;
	return !!(options.flags & XDP_OPTIONS_ZEROCOPY);
}

static int xg_socket_statistics(int fd, struct xdp_statistics *statistics)
{
	socklen_t len = sizeof(*statistics);

	memset(statistics, 0, sizeof(*statistics));
	return getsockopt(fd, SOL_XDP, XDP_STATISTICS, statistics, &len) ? -errno : 0;
}

/* Wakes the kernel to process the TX ring if `send` is set, and otherwise the fill ring. */
static int xg_socket_kick(int fd, int send)
{
	ssize_t rc = send ? sendto(fd, NULL, 0, MSG_DONTWAIT, NULL, 0)
			  : recvfrom(fd, NULL, 0, MSG_DONTWAIT, NULL, NULL);

	return rc < 0 ? -errno : 0;
}

#endif
