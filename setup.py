# SPDX-License-Identifier: BSD-2-Clause
"""Builds the three compiled parts: the Cython extension, the cffi module and the BPF objects."""

import os
import platform
import re
import runpy
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

from setuptools import Command, Extension, setup
from setuptools.command.build_ext import build_ext

ROOT = Path(__file__).resolve().parent
BPF_SOURCES = sorted((ROOT / "csrc" / "bpf").glob("*.bpf.c"))
INCLUDES = (Path("/usr/include"), Path("/usr/local/include"))
# Further flags for the C core. Those for warnings also apply to the BPF programs. Only CI passes
# -Werror, because a new compiler's warning must not break a user's build.
EXTRA_FLAGS = os.environ.get("XG_CFLAGS", "").split()

# These map each header and program that the build needs to the Debian package that provides it.
NEEDED_HEADERS = {
    "bpf/bpf_helpers.h": "libbpf-dev",
    "xdp/xsk.h": "libxdp-dev",
    "linux/bpf.h": "linux-libc-dev",
}
NEEDED_PROGRAMS = {"clang": "clang", "cc": "gcc"}


def missing_packages() -> list[str]:
    """Returns the sorted names of the Debian packages that the build needs and cannot find."""
    headers = {
        package
        for header, package in NEEDED_HEADERS.items()
        if not any((include / header).exists() for include in INCLUDES)
    }
    if not (Path(sysconfig.get_path("include")) / "Python.h").exists():
        headers.add("python3-dev")
    programs = {
        package for program, package in NEEDED_PROGRAMS.items() if shutil.which(program) is None
    }
    return sorted(headers | programs)


def require_packages() -> None:
    missing = missing_packages()
    if missing:
        sys.exit(f"pyxdp-gossip: missing system packages; run: apt-get install {' '.join(missing)}")


def memory_order_flags() -> list[str]:
    """Returns the flags that enable the BPF programs' barriers, which only x86-64 can omit.

    In a cross build, `sysconfig.get_platform()` names the target, unlike `platform.machine()`.
    """
    return [] if sysconfig.get_platform() == "linux-x86_64" else ["-DXG_WEAK_ORDER"]


def build_bpf(target_dir: Path) -> None:
    """Compiles csrc/bpf/*.bpf.c into `target_dir`. On failure, clang prints its own errors."""
    target_dir.mkdir(parents=True, exist_ok=True)
    for source in BPF_SOURCES:
        name = source.name.removesuffix(".bpf.c")
        subprocess.run(
            [
                "clang", "-target", "bpf", "-mcpu=v3", "-std=gnu11", "-O2", "-g",
                "-Wall", "-Wextra", "-Wno-unused-parameter",
                *(flag for flag in EXTRA_FLAGS if flag.startswith("-W")),
                *memory_order_flags(),
                f"-ffile-prefix-map={ROOT}=.",
                f"-I{ROOT / 'csrc'}",
                "-idirafter", f"/usr/include/{platform.machine()}-linux-gnu",
                "-c", str(source), "-o", str(target_dir / f"{name}.bpf.o.new"),
            ],
            check=True,
        )  # fmt: skip
        (target_dir / f"{name}.bpf.o.new").replace(target_dir / f"{name}.bpf.o")


class BuildBpf(Command):
    """Compiles only the BPF objects, into the package directory."""

    def initialize_options(self) -> None:
        pass

    def finalize_options(self) -> None:
        pass

    def run(self) -> None:
        require_packages()
        build_bpf(ROOT / "pyxdp_gossip" / "linux" / "bpf")


class BuildAll(build_ext):
    """A `build_ext` command that also compiles the BPF objects into the package directory."""

    def run(self) -> None:
        self.run_command("build_bpf")
        write_struct_fields()
        if not self.inplace and not self.editable_mode:
            built = Path(self.build_lib) / "pyxdp_gossip" / "linux" / "bpf"
            built.mkdir(parents=True, exist_ok=True)
            for source in BPF_SOURCES:
                shutil.copy(ROOT / "pyxdp_gossip" / "linux" / "bpf" / f"{source.stem}.o", built)
        super().run()

    def build_extensions(self) -> None:
        """Links without the RUNPATH that the Pythons of pyenv and conda add to each extension.

        It names a folder of the build machine, which the agent would search as root on every host.
        """
        linker = self.compiler.linker_so
        self.compiler.linker_so = [word for word in linker if not word.startswith("-Wl,-rpath")]
        super().build_extensions()

    def get_ext_filename(self, fullname: str) -> str:
        """Removes the platform that Python 3.15 adds to `.abi3.so`, and older ones do not know."""
        return re.sub(r"\.abi3-[\w-]+\.so$", ".abi3.so", super().get_ext_filename(fullname))

    def copy_extensions_to_source(self) -> None:
        """Removes the old modules first, because a running agent may have them mapped."""
        for module in (ROOT / "pyxdp_gossip").rglob("*.so"):
            module.unlink()
        super().copy_extensions_to_source()


def write_struct_fields() -> None:
    """Writes XG_FIELD(struct, type, name) for each field of the structs shared by Python and C."""
    headers = (
        "packet/services.h", "packet/header_template.h", "packet/map_layout.h", "packet/hand_off.h",
        "packet/quic_lb.h", "packet/udp_client.h", "packet/xsk_filters.h", "forward/receive.h",
    )  # fmt: skip
    text = "\n".join((ROOT / "csrc" / name).read_text() for name in headers)
    structs = re.findall(r"^struct (xg_\w+) \{\n(.*?)^\}", text, re.MULTILINE | re.DOTALL)
    lines = (
        f"XG_FIELD({struct}, {kind}, {name})\n"
        for struct, body in structs
        for kind, name in re.findall(r"^\t((?:struct )?\w+) (\w+)[;\[]", body, re.MULTILINE)
    )
    (ROOT / "pyxdp_gossip" / "_native" / "struct_fields.h").write_text("".join(lines))


def user_space_files(pattern: str) -> list[str]:
    """Returns the matching files of csrc/, without those that clang compiles for the kernel."""
    paths = (path.relative_to(ROOT) for path in (ROOT / "csrc").rglob(pattern))
    return sorted(str(path) for path in paths if not path.is_relative_to("csrc/bpf"))


C_SOURCES = user_space_files("*.c")
C_HEADERS = user_space_files("*.h")

# The Debian package uses the stable ABI to support every Python from 3.11 on. Other builds do not,
# because lookups are faster without it.
IS_STABLE_ABI = os.environ.get("XG_STABLE_ABI") == "1"
STABLE_ABI = [("Py_LIMITED_API", "0x030b0000")] if IS_STABLE_ABI else []
# Cython's type objects leave out a field that Python 3.15 has added. The benchmarks read the flags
# from the debug information, which not every Python's own flags request.
C_FLAGS = [
    "-std=gnu11", "-O2", "-g", "-Wall", "-Wextra", "-Wno-missing-field-initializers",
    "-fno-strict-aliasing",
]  # fmt: skip

NATIVE = Extension(
    "pyxdp_gossip._native.core",
    sources=[
        "pyxdp_gossip/_native/core.pyx",
        *C_SOURCES,
    ],
    depends=[
        *C_HEADERS,
        "pyxdp_gossip/_native/core.pxd",
        *sorted(str(path.relative_to(ROOT)) for path in ROOT.glob("pyxdp_gossip/_native/*.pxi")),
    ],
    include_dirs=["csrc"],
    define_macros=STABLE_ABI,
    py_limited_api=IS_STABLE_ABI,
    extra_compile_args=[
        *C_FLAGS,
        "-Werror=implicit-function-declaration",  # This catches macros that the stable ABI lacks.
        "-fvisibility=hidden",  # Without this flag, calls between files are not inlined.
        "-flto",  # Codec, merge and table form one loop, which is a third faster with LTO.
        *EXTRA_FLAGS,
    ],
    extra_link_args=["-flto=auto"],
)

RINGS = Extension(
    "pyxdp_gossip._native.rings",
    sources=["pyxdp_gossip/_native/rings.pyx"],
    depends=[
        "pyxdp_gossip/_native/burst_loop.pxi",
        "pyxdp_gossip/_native/frame_pool.pxi",
        "pyxdp_gossip/_native/packet_reader.pxi",
        "pyxdp_gossip/_native/places.pxi",
        "pyxdp_gossip/_native/socket_probes.pxi",
        *(
            f"pyxdp_gossip/_native/udp_{name}.pxi"
            for name in ("queues", "leases", "port", "endpoint")
        ),
        *C_HEADERS,
    ],
    include_dirs=["csrc"],
    define_macros=STABLE_ABI,
    py_limited_api=IS_STABLE_ABI,
    extra_compile_args=C_FLAGS,
)

setup(
    version=runpy.run_path(str(ROOT / "packages" / "version.py"))["write_version"](ROOT),
    ext_modules=[NATIVE, RINGS],
    cffi_modules=["pyxdp_gossip/_native/libxdp_build.py:ffibuilder"],
    cmdclass={"build_bpf": BuildBpf, "build_ext": BuildAll},
    options={"bdist_wheel": {"py_limited_api": "cp311"}} if IS_STABLE_ABI else {},
)
