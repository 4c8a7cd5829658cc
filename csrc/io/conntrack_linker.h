/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Links a BPF program's calls of conntrack's kfuncs while libbpf loads it. Each thread has its own
 * state. pyxdp_gossip/bpf/conntrack.py explains why libbpf does not resolve these calls.
 */
#ifndef XG_CONNTRACK_LINKER_H
#define XG_CONNTRACK_LINKER_H

#include <errno.h>
#include <string.h>
#include <unistd.h>

#include <bpf/bpf.h>
#include <bpf/btf.h>
#include <bpf/libbpf.h>

#include "packet/conntrack_calls.h"

static __thread struct {
	/* A kfunc call has an index into this array in `off`. Index 0 stands for the kernel's own
	 * BTF (find_kfunc_desc_btf() in kernel/bpf/verifier.c). */
	int btf_fds[2];
	__s32 lookup_id;
	__s32 release_id;
} xg_conntrack;

/* Sets the kfuncs for this thread's next loads. `btf_fd` is negative if they are built into the
 * kernel, and the ids are 0 if they are unavailable. */
static void xg_use_conntrack(int btf_fd, __s32 lookup_id, __s32 release_id)
{
	xg_conntrack.btf_fds[1] = btf_fd;
	xg_conntrack.lookup_id = lookup_id;
	xg_conntrack.release_id = release_id;
}

/* Returns a call of a kfunc, or `r0 = 0` if `id` is 0. */
static struct bpf_insn xg_kfunc_call(__s32 id)
{
	if (!id)
		return (struct bpf_insn){ .code = BPF_ALU64 | BPF_MOV | BPF_K };
	return (struct bpf_insn){
		.code = BPF_JMP | BPF_CALL,
		.src_reg = BPF_PSEUDO_KFUNC_CALL,
		.off = xg_conntrack.btf_fds[1] >= 0,
		.imm = id,
	};
}

/* libbpf calls this function when it has appended the subprograms and applied all relocations. The
 * function may change the instructions (see bpf_program__insns() in libbpf.h). */
static int xg_link_conntrack(struct bpf_program *program, struct bpf_prog_load_opts *options,
			     long cookie)
{
	struct bpf_insn *insn = (struct bpf_insn *)bpf_program__insns(program);

	for (size_t left = bpf_program__insn_cnt(program); left; left--, insn++) {
		if (insn->code != (BPF_JMP | BPF_CALL) || insn->src_reg)
			continue;
		if (insn->imm == XG_CALL_CT_LOOKUP)
			*insn = xg_kfunc_call(xg_conntrack.lookup_id);
		else if (insn->imm == XG_CALL_CT_RELEASE)
			*insn = xg_kfunc_call(xg_conntrack.release_id);
	}
	options->fd_array = xg_conntrack.btf_fds;
	return 0;
}

/* Call this function once, before an object is opened. Returns -ENOMEM on failure. */
static int xg_register_conntrack_linker(void)
{
	LIBBPF_OPTS(libbpf_prog_handler_opts, options, .prog_prepare_load_fn = xg_link_conntrack);

	return libbpf_register_prog_handler(XG_XDP_WITH_CONNTRACK, BPF_PROG_TYPE_XDP, BPF_XDP,
					    &options);
}

/* Returns a descriptor of a module's BTF, -ENOENT if there is none, or -EPERM without
 * CAP_SYS_ADMIN. */
static int xg_open_module_btf(const char *module)
{
	__u32 id = 0;

	while (!bpf_btf_get_next_id(id, &id)) {
		char name[64] = "";
		struct bpf_btf_info info = { .name = (uintptr_t)name, .name_len = sizeof(name) };
		__u32 len = sizeof(info);
		int fd = bpf_btf_get_fd_by_id(id);

		if (fd == -ENOENT)
			continue; /* This BTF object was freed in the meantime. */
		if (fd < 0)
			return fd;
		if (!bpf_obj_get_info_by_fd(fd, &info, &len) && info.kernel_btf &&
		    !strcmp(name, module))
			return fd;
		close(fd);
	}
	return -errno;
}

#endif
