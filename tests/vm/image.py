# SPDX-License-Identifier: BSD-2-Clause
"""Builds the guest's initramfs from this machine's Python and tools, the project and the modules.

Every file keeps its path, so that the guest's Python finds it where this machine's Python does.
The image is not compressed, because unpacking is slow under emulation. It has four archives:
`kernel` (the modules of one kernel), `system` (which rarely changes), `golden` and `project`. Each
archive is cached under a digest of its inputs.
"""

from __future__ import annotations

import hashlib
import json
import lzma
import os
import re
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Callable, Iterable, Iterator, Sequence
from importlib import metadata
from pathlib import Path
from typing import Final

from bench.harness.programs import plain_tasks
from tests.vm import cpio, rows, xdp_tools
from tests.vm.cpio import Archive
from tests.vm.init import PYTHON
from tests.vm.rows import PLACE
from tools.debian_packages import CACHE, Parts
from tools.locks import locked
from tools.needs import CannotRunError
from tools.paths import ROOT

MODULES: Final = (
    "virtio_pci", "virtio_net", "igb", "vmxnet3", "e1000e",
    "sch_netem", "geneve", "vxlan", "fou", "fou6", "ipip", "sit",
    "ip6_tunnel", "veth", "bridge", "8021q", "vrf", "bonding", "tun", "sch_ingress", "cls_bpf",
    "cls_matchall", "act_tunnel_key", "tcp_diag", "udp_diag", "xsk_diag", "ifb", "act_mirred",
    "overlay",
)  # fmt: skip
TOOLS: Final = ("ip", "tc", "ethtool", "sysctl", "nsenter", "setpriv", "bpftool")
DISTRIBUTIONS: Final = ("pyxdp-gossip", "pytest", "pytest-timeout", "aioquic", "covertable")
# Matches large parts of the standard library and of packages that no test in the guest imports.
LEFT_OUT: Final = re.compile(
    r"/(test|tests|idlelib|tkinter|turtledemo|ensurepip|lib2to3|distutils|pydoc_data"
    r"|site-packages|dist-packages|config-3[^/]*)/"
    r"|/_(test|tkinter)[^/]*\.so$|\.(a|h|whl)$|\.opt-\d\.pyc$"
)
PROJECT: Final = ("pyxdp_gossip", "tests", "bench", "tools", "examples")
PROJECT_SUFFIXES: Final = {".py", ".pyc", ".so", ".o"}
# The golden packets are serialized again after a change of one of these files.
GOLDEN_SOURCES: Final = ("tests/golden/*.py", "tests/model/*.py", "tests/*.py", "tests/vm/rows.py")
INIT: Final = Path(__file__).with_name("init.py")
IMAGES: Final = CACHE / "image"
KEPT_IMAGES: Final = 6


def build(
    parts: Parts,
    module_names: Sequence[str] = MODULES,
    programs: Sequence[str] = TOOLS,
    trees: Sequence[Path] = (),
) -> list[Path]:
    """Returns the guest's archives in order, and builds any that are not cached.

    Args:
        trees: The folders of further Python packages.
    """
    plain_tasks()  # This must be compiled here, because a guest has no compiler.
    # The *.o files are libxdp's BPF programs. Without them, the guest would have no dispatcher.
    system = [
        *_python_files(DISTRIBUTIONS),
        *Path("/usr/lib").glob("*/bpf/*.o"),
        *xdp_tools.files(),
    ]
    trees = [*(ROOT / name for name in PROJECT), *trees]
    golden = [path for pattern in GOLDEN_SOURCES for path in sorted(ROOT.glob(pattern))]
    return [
        *_archives(parts, module_names, [*system, *map(_tool, programs)], trees),
        _cached("golden", golden, lambda archive: archive.write(PLACE, rows.written())),
    ]


def build_product(
    parts: Parts,
    module_names: Sequence[str],
    programs: Sequence[str],
    files: Sequence[Path] = (),
    trees: Sequence[Path] = (),
    distributions: Sequence[str] = (),
) -> list[Path]:
    """Returns the archives of a guest that has the product and these programs, but no pytest.

    Args:
        files: Further files. The libraries that they load are added too.
        trees: The folders of further Python packages.
        distributions: Further Python distributions.
    """
    system = [*_python_files(["pyxdp-gossip", *distributions]), *map(_tool, programs), *files]
    return _archives(parts, module_names, system, [ROOT / "pyxdp_gossip", *trees])


def _archives(
    parts: Parts, module_names: Sequence[str], system: list[Path], trees: Sequence[Path]
) -> list[Path]:
    modules, project = _modules(parts.modules, module_names), [INIT, *_project_files(trees)]
    return [
        _cached("kernel", modules, lambda archive: _fill_kernel(archive, modules)),
        _cached("system", system, lambda archive: _fill_system(archive, system)),
        _cached("project", project, lambda archive: _fill_project(archive, project)),
    ]


def _cached(name: str, files: Iterable[Path], fill: Callable[[Archive], None]) -> Path:
    makers = (Path(__file__), Path(cpio.__file__))
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in makers))
    for path in files:
        status = path.stat()
        digest.update(f"{path} {status.st_size} {status.st_mtime_ns}\n".encode())
    image = IMAGES / f"{name}-{digest.hexdigest()[:20]}.cpio"
    with locked(IMAGES / name):
        if image.exists():
            image.touch()  # The caller is about to read it, so it must be the last to be evicted.
            return image
        for old in sorted(IMAGES.glob(f"{name}-*"), key=os.path.getmtime)[: -KEPT_IMAGES + 1]:
            old.unlink()
        unfinished = image.with_suffix(f".{os.getpid()}")
        with unfinished.open("wb") as file:
            archive = Archive(file)
            fill(archive)
            archive.close()
        unfinished.rename(image)
    return image


def _fill_kernel(archive: Archive, modules: list[Path]) -> None:
    for number, path in enumerate(modules):
        archive.write(f"/modules/{number:02}-{path.name.split('.')[0]}.ko", _module(path))


def _fill_system(archive: Archive, files: list[Path]) -> None:
    _add(archive, files)
    for folder in ("/proc", "/sys", "/dev", "/tmp", "/run/netns", "/root"):
        archive.folder(folder)
    archive.link(PYTHON, Path(sys.executable))
    archive.link(xdp_tools.PREFIX, xdp_tools.TREE)
    archive.write("/etc/passwd", b"root:x:0:0:root:/root:/bin/sh\n")
    archive.write("/etc/group", b"root:x:0:\n")
    archive.write("/etc/hosts", b"127.0.0.1 localhost\n")


def _fill_project(archive: Archive, files: list[Path]) -> None:
    _add(archive, files)
    archive.write("/init", f"#!{PYTHON} -IS\n".encode() + INIT.read_bytes(), 0o755)


def _add(archive: Archive, files: list[Path]) -> None:
    for path in (*files, *_libraries(files)):
        archive.add(path)


# ---- Kernel modules ----


def _modules(folder: Path, names: Sequence[str]) -> list[Path]:
    """Returns the files of these modules and their dependencies, in a valid load order."""
    # The result is cached, because every module must be decompressed, which takes seconds.
    known = IMAGES / f"modules-{folder.parent.name}.json"
    key = [str(folder), folder.stat().st_mtime_ns, *names]
    with locked(known):
        if known.exists():
            found = json.loads(known.read_text())
            if found["key"] == key:
                return [Path(path) for path in found["paths"]]
        paths = _in_order(folder, names)
        known.write_text(json.dumps({"key": key, "paths": [str(path) for path in paths]}))
    return paths


def _in_order(folder: Path, names: Sequence[str]) -> list[Path]:
    by_name = {path.name.split(".")[0].replace("-", "_"): path for path in folder.rglob("*.ko*")}
    ordered: dict[str, Path] = {}

    def visit(name: str) -> None:
        path = by_name.get(name)
        if path is None or name in ordered:
            return  # The module is built in, or is already listed.
        for needed in re.findall(rb"\0depends=([^\0]*)\0", b"\0" + _module(path)):
            for dependency in filter(None, needed.decode().split(",")):
                visit(dependency.replace("-", "_"))
        ordered[name] = path

    for name in names:
        visit(name)
    return list(ordered.values())


def _module(path: Path) -> bytes:
    content = path.read_bytes()
    if path.suffix == ".zst":  # Ubuntu uses this format.
        import zstandard  # A guest imports this module too, and lacks that package.

        return zstandard.ZstdDecompressor().decompressobj().decompress(content)
    return lzma.decompress(content) if path.suffix == ".xz" else content


# ---- Python and the tools ----


def _tool(name: str) -> Path:
    found = shutil.which(name, path=f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin")
    if found is None:
        raise CannotRunError(f"the guest needs {name}, and this machine has none")
    return Path(found)


def _python_files(distributions: Sequence[str]) -> Iterator[Path]:
    executable = Path(sys.executable)
    yield executable
    configuration = executable.parent.parent / "pyvenv.cfg"
    if configuration.exists():
        yield configuration
    base = dict.fromkeys(("base", "platbase", "installed_base"), sys.base_prefix)
    for name in ("stdlib", "platstdlib"):
        yield from _tree(Path(sysconfig.get_path(name, vars=base)))
    seen: set[str] = set()
    for name in distributions:
        yield from _distribution(name, seen)


def _distribution(name: str, seen: set[str]) -> Iterator[Path]:
    """Yields the files of a Python distribution and of its dependencies."""
    if name in seen:
        return
    seen.add(name)
    # `make wheel` leaves an egg-info in the checkout, which does not list the installed files.
    folders = [folder for folder in sys.path if Path(folder).resolve() != ROOT]
    distribution = next(iter(metadata.distributions(name=name, path=folders)), None)
    if distribution is None:
        return  # The requirement applies only to other systems or Python versions.
    for file in distribution.files or ():
        path = Path(str(distribution.locate_file(file)))
        if path.is_file() and not LEFT_OUT.search(str(path).split("site-packages")[-1]):
            yield path
    for requirement in distribution.requires or ():
        if "extra ==" not in requirement:
            required = re.match(r"[\w.-]+", requirement)
            assert required
            yield from _distribution(required[0], seen)


def _tree(folder: Path) -> Iterator[Path]:
    for path in sorted(folder.rglob("*")):
        if path.is_file() and not LEFT_OUT.search(str(path)[len(str(folder)) :]):
            yield path


def _project_files(trees: Sequence[Path]) -> Iterator[Path]:
    yield ROOT / "pyproject.toml"
    for tree in trees:
        for path in sorted(tree.rglob("*")):
            if path.suffix in PROJECT_SUFFIXES and path.is_file():
                yield path


def _libraries(files: Iterable[Path]) -> list[Path]:
    """Returns the shared libraries that the programs and extensions load, according to ldd."""
    binaries = [str(path) for path in files if _is_elf(path)]
    output = subprocess.run(["ldd", *binaries], capture_output=True, text=True, check=False).stdout
    found = {Path(name) for name in re.findall(r"(?:=> |^\t)(/.+) \(0x", output, re.MULTILINE)}
    return sorted(found)


def _is_elf(path: Path) -> bool:
    if path.suffix in {".py", ".pyc", ".xz", ".ko", ".o"}:
        return False
    with path.open("rb") as file:
        return file.read(4) == b"\x7fELF"
