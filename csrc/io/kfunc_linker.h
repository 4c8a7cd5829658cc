/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Replaces a BPF program's placeholders for kfuncs (packet/kfunc_calls.h) while libbpf loads it.
 * Each thread has its own state.
 */
#ifndef XG_KFUNC_LINKER_H
#define XG_KFUNC_LINKER_H

#include <errno.h>
#include <string.h>
#include <unistd.h>

#include <bpf/bpf.h>
#include <bpf/btf.h>
#include <bpf/libbpf.h>

#include "packet/kfunc_calls.h"

static __thread struct {
	struct bpf_insn calls[XG_KFUNCS];
	/* The call of a module's kfunc has an index into this array in `off`. Index 0 stands for
	 * the kernel's own BTF (find_kfunc_desc_btf() in kernel/bpf/verifier.c). */
	int btf_fds[2];
} xg_kfuncs;

/* Sets what a placeholder becomes in this thread's next loads. `id` is the kfunc's type id, or 0 if
 * it is unavailable. `module_btf` is the same descriptor for all kfuncs of a module, and otherwise
 * negative. */
static void xg_use_kfunc(enum xg_kfunc kfunc, __s32 id, int module_btf)
{
	const struct bpf_insn return_zero = { .code = BPF_ALU64 | BPF_MOV | BPF_K };
	const struct bpf_insn call = {
		.code = BPF_JMP | BPF_CALL,
		.src_reg = BPF_PSEUDO_KFUNC_CALL,
		.off = module_btf >= 0,
		.imm = id,
	};

	xg_kfuncs.calls[kfunc] = id ? call : return_zero;
	if (module_btf >= 0)
		xg_kfuncs.btf_fds[1] = module_btf;
}

/* libbpf calls this function when it has appended the subprograms and applied all relocations. The
 * function may change the instructions (see bpf_program__insns() in libbpf.h). */
static int xg_link_kfuncs(struct bpf_program *program, struct bpf_prog_load_opts *options,
			  long cookie)
{
	struct bpf_insn *insn = (struct bpf_insn *)bpf_program__insns(program);

	for (size_t left = bpf_program__insn_cnt(program); left; left--, insn++) {
		__u32 kfunc = (__u32)insn->imm - XG_KFUNC_BASE;

		if (insn->code == (BPF_JMP | BPF_CALL) && !insn->src_reg && kfunc < XG_KFUNCS)
			*insn = xg_kfuncs.calls[kfunc];
	}
	options->fd_array = xg_kfuncs.btf_fds;
	return 0;
}

/* Call this function once, before an object is opened. Returns -ENOMEM on failure. */
static int xg_register_kfunc_linker(void)
{
	LIBBPF_OPTS(libbpf_prog_handler_opts, options, .prog_prepare_load_fn = xg_link_kfuncs);

	return libbpf_register_prog_handler(XG_XDP_WITH_KFUNCS, BPF_PROG_TYPE_XDP, BPF_XDP,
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
