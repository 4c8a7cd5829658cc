# SPDX-License-Identifier: BSD-2-Clause
"""Builds the cffi module `libxdp` from the parts of libxdp and libbpf that set-up needs.

The module uses cffi's API mode, so the compiler checks every declaration against the installed
headers. None of this code runs per packet. It supports libxdp 1.3.1 to 1.6, and libbpf from 1.1.
"""

from cffi import FFI

ffibuilder = FFI()

ffibuilder.cdef(
    """
    /* ---- libbpf: objects, maps, programs ---- */
    struct bpf_object;
    struct bpf_map;
    struct bpf_program;

    struct bpf_object *bpf_object__open_file(const char *path, void *options);
    int bpf_object__load(struct bpf_object *object);
    void bpf_object__close(struct bpf_object *object);
    struct bpf_map *bpf_object__next_map(const struct bpf_object *object,
                                         const struct bpf_map *map);
    struct bpf_map *bpf_object__find_map_by_name(const struct bpf_object *object,
                                                 const char *name);
    struct bpf_program *bpf_object__find_program_by_name(const struct bpf_object *object,
                                                         const char *name);
    struct bpf_program *bpf_object__next_program(const struct bpf_object *object,
                                                 struct bpf_program *program);
    const char *bpf_program__section_name(const struct bpf_program *program);
    const char *bpf_map__name(const struct bpf_map *map);
    int bpf_map__fd(const struct bpf_map *map);
    uint32_t bpf_map__max_entries(const struct bpf_map *map);
    uint32_t bpf_map__type(const struct bpf_map *map);
    uint32_t bpf_map__key_size(const struct bpf_map *map);
    uint32_t bpf_map__value_size(const struct bpf_map *map);
    uint32_t bpf_map__map_flags(const struct bpf_map *map);
    int bpf_map__set_max_entries(struct bpf_map *map, uint32_t max_entries);
    int bpf_map__set_initial_value(struct bpf_map *map, const void *data, size_t size);
    int bpf_map__reuse_fd(struct bpf_map *map, int fd);
    int bpf_program__fd(const struct bpf_program *program);
    int bpf_program__set_flags(struct bpf_program *program, uint32_t flags);
    int bpf_program__set_autoload(struct bpf_program *program, bool autoload);
    int bpf_program__set_type(struct bpf_program *program, int type);
    int bpf_program__set_expected_attach_type(struct bpf_program *program, int type);
    int bpf_program__set_attach_target(struct bpf_program *program, int fd, const char *function);

    int bpf_map_update_elem(int fd, const void *key, const void *value, uint64_t flags);
    int bpf_map_lookup_elem(int fd, const void *key, void *value);
    int bpf_map_lookup_batch(int fd, void *in_batch, void *out_batch, void *keys, void *values,
                             uint32_t *count, const struct bpf_map_batch_opts *opts);
    int bpf_map_delete_elem(int fd, const void *key);
    int bpf_map_get_next_key(int fd, const void *key, void *next_key);
    int libbpf_num_possible_cpus(void);

    /* ---- libbpf: links and pins ---- */
    int bpf_obj_pin(int fd, const char *path);
    int bpf_obj_get(const char *path);
    int bpf_map_get_fd_by_id(uint32_t id);
    int bpf_prog_get_fd_by_id(uint32_t id);
    int bpf_link_detach(int link_fd);
    int bpf_iter_create(int link_fd);
    int xg_link_create(int program_fd, int target, int attach_type, uint32_t flags);
    int bpf_link_update(int link_fd, int program_fd, void *options);
    int xg_link_target(int link_fd, uint64_t *target, uint32_t *program_id);
    int bpf_link_get_next_id(uint32_t id, uint32_t *next_id);
    int bpf_link_get_fd_by_id(uint32_t id);
    int bpf_prog_query(int target, int attach_type, uint32_t query_flags, uint32_t *attach_flags,
                       uint32_t *program_ids, uint32_t *count);

    /* ---- libbpf: queries and test runs ---- */
    struct bpf_map_info { uint32_t id, type, key_size, value_size, max_entries, map_flags; ...; };
    struct bpf_prog_info { uint32_t nr_map_ids; unsigned long long map_ids; ...; };
    struct bpf_link_info { uint32_t type, prog_id; ...; };
    struct bpf_xdp_query_opts { size_t sz; uint32_t prog_id; uint8_t attach_mode; ...; };
    struct xdp_md { uint32_t data_end, ingress_ifindex; ...; };
    struct bpf_test_run_opts {
        size_t sz; const void *data_in, *ctx_in; void *data_out; int repeat;
        uint32_t data_size_in, data_size_out, ctx_size_in, retval, duration; ...;
    };

    int bpf_obj_get_info_by_fd(int fd, void *info, uint32_t *info_len);
    int bpf_xdp_query(int ifindex, int flags, struct bpf_xdp_query_opts *options);
    int bpf_prog_test_run_opts(int program_fd, struct bpf_test_run_opts *options);

    /* ---- libbpf: kernel feature probes ---- */
    int libbpf_probe_bpf_prog_type(int type, const void *options);
    int libbpf_probe_bpf_helper(int type, int helper, const void *options);
    int xg_probe_xdp(void);
    int xg_probe_kernel_read(void);
    int xg_probe_adjust_meta(void);
    int xg_probe_multi_buffer(void);
    int xg_chain_to(int program_fd);
    int xg_may_chain(int chain_fd, uint32_t flags);
    int xg_probe_map(int type, uint32_t key, uint32_t value, uint32_t entries, uint32_t flags);

    enum { BPF_PROG_TYPE_XDP, BPF_PROG_TYPE_SOCK_OPS, BPF_PROG_TYPE_EXT, ... };
    enum { BPF_FUNC_skc_lookup_tcp, BPF_FUNC_tcp_check_syncookie, ... };
    enum { BPF_MAP_TYPE_ARRAY, BPF_MAP_TYPE_RINGBUF, BPF_MAP_TYPE_XSKMAP, ... };
    enum { BPF_F_MMAPABLE, ... };
    #define BPF_F_XDP_HAS_FRAGS ...
    enum { BPF_XDP, BPF_CGROUP_SOCK_OPS, BPF_TRACE_ITER, BPF_TRACE_RAW_TP, ... };
    enum { BPF_LINK_TYPE_CGROUP, BPF_LINK_TYPE_XDP, ... };
    #define XDP_FLAGS_DRV_MODE ...
    #define XDP_FLAGS_SKB_MODE ...

    /* ---- libbpf: the kernel's BTF, and calls of kfuncs ---- */
    struct btf;
    #define BTF_KIND_FUNC ...
    #define BTF_KIND_STRUCT ...
    enum xg_kfunc {
        XG_KFUNC_bpf_xdp_pull_data, XG_KFUNC_bpf_xdp_ct_lookup, XG_KFUNC_bpf_ct_release, ...
    };

    struct btf *btf__load_vmlinux_btf(void);
    struct btf *btf__load_module_btf(const char *module, struct btf *vmlinux);
    int32_t btf__find_by_name_kind(const struct btf *btf, const char *name, uint32_t kind);
    void btf__free(struct btf *btf);
    int xg_open_module_btf(const char *module);
    int xg_register_kfunc_linker(void);
    void xg_use_kfunc(enum xg_kfunc kfunc, int32_t id, int module_btf);

    /* ---- this thread's latest warnings from libbpf and libxdp, for the next error message ---- */
    void xg_capture_messages(void);
    const char *xg_messages(void);
    void xg_clear_message(void);

    /* ---- libxdp: its dispatcher ---- */
    struct xdp_program;
    struct xdp_multiprog;
    enum { XDP_MODE_UNSPEC, XDP_MODE_NATIVE, XDP_MODE_SKB, ... };

    int xg_attached_names(int ifindex, char *names, size_t size);
    void xg_capture_libxdp(void);
    long libxdp_get_error(const void *pointer);
    struct xdp_multiprog *xdp_multiprog__get_from_ifindex(int ifindex);
    void xdp_multiprog__close(struct xdp_multiprog *all);
    bool xdp_multiprog__is_legacy(const struct xdp_multiprog *all);
    int xdp_multiprog__attach_mode(const struct xdp_multiprog *all);
    struct xdp_program *xdp_multiprog__next_prog(const struct xdp_program *program,
                                                 const struct xdp_multiprog *all);
    struct xdp_program *xdp_program__from_bpf_obj(struct bpf_object *object, const char *section);
    struct xdp_program *xdp_program__find_file(const char *name, const char *section,
                                               void *options);
    struct xdp_program *xdp_program__from_id(uint32_t id);
    struct bpf_object *xdp_program__bpf_obj(struct xdp_program *program);
    void xdp_program__close(struct xdp_program *program);
    uint32_t xdp_program__id(const struct xdp_program *program);
    int xdp_program__fd(const struct xdp_program *program);
    unsigned int xdp_program__run_prio(const struct xdp_program *program);
    int xdp_program__set_run_prio(struct xdp_program *program, unsigned int priority);
    int xdp_program__set_chain_call_enabled(struct xdp_program *program, unsigned int action,
                                            bool enabled);
    int xdp_program__set_xdp_frags_support(struct xdp_program *program, bool frags);
    int xdp_program__attach(struct xdp_program *program, int ifindex, int mode,
                            unsigned int flags);
    int xdp_program__detach(struct xdp_program *program, int ifindex, int mode,
                            unsigned int flags);

    /* ---- libxdp: AF_XDP ---- */

    struct xsk_umem;
    struct xsk_socket;
    struct xsk_ring_prod { uint32_t size; ...; };
    struct xsk_ring_cons { uint32_t size; ...; };
    struct xdp_statistics { uint64_t rx_dropped, rx_invalid_descs, tx_invalid_descs,
                            rx_ring_full, rx_fill_ring_empty_descs, tx_ring_empty_descs; ...; };
    #define XDP_COPY ...
    #define XDP_USE_SG ...
    #define XDP_ZEROCOPY ...
    #define XDP_USE_NEED_WAKEUP ...

    int xg_prefer_node(void *area, uint64_t size, uint32_t node);
    int xg_umem_create(struct xsk_umem **umem, void *area, uint64_t size,
                       struct xsk_ring_prod *fill, struct xsk_ring_cons *completion,
                       uint32_t fill_size, uint32_t completion_size, uint32_t frame_size);
    int xsk_umem__delete(struct xsk_umem *umem);
    int xg_socket_create(struct xsk_socket **socket, const char *interface, uint32_t queue,
                         struct xsk_umem *umem, struct xsk_ring_cons *rx,
                         struct xsk_ring_prod *tx, struct xsk_ring_prod *fill,
                         struct xsk_ring_cons *completion, uint32_t rx_size, uint32_t tx_size,
                         uint16_t bind_flags);
    int xsk_socket__fd(const struct xsk_socket *socket);
    void xsk_socket__delete(struct xsk_socket *socket);
    int xg_socket_is_zero_copy(int fd);
    int xg_socket_statistics(int fd, struct xdp_statistics *statistics);
    int xg_socket_kick(int fd, int send);
    """
)

ffibuilder.set_source(
    "pyxdp_gossip._native.libxdp",
    '#include "io/libxdp_calls.h"',
    libraries=["xdp", "bpf"],
    include_dirs=["csrc"],
    depends=["csrc/io/libxdp_calls.h", "csrc/io/kfunc_linker.h", "csrc/packet/kfunc_calls.h"],
)

if __name__ == "__main__":
    ffibuilder.compile(verbose=True)
