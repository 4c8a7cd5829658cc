# SPDX-License-Identifier: BSD-2-Clause
"""Runs the real apt on small local archives, with the sources that people's machines have."""

import hashlib

import pytest

from tools import apt
from tools.needs import CannotRunError

pytestmark = pytest.mark.needs("apt")
PLAIN = "deb [trusted=yes] file:{0}/debian bookworm main\n"
MACHINES = {
    "plain.list": PLAIN,
    "backports.list": PLAIN + "deb [trusted=yes] file:{0}/debian bookworm-backports main\n",
    "twice.list": PLAIN * 2,
    "third-party.list": "deb [trusted=yes] file:{0}/vendor bookworm main\n" + PLAIN,
    "broken-third-party.list": "deb file:{0}/gone bookworm main\n" + PLAIN,
    "cloud.sources": "Types: deb\nURIs: mirror+file://{0}/mirrors\nComponents: main\n"
    "Suites: bookworm bookworm-backports\nTrusted: yes\n",
}


def publish(archive, origin, suite, version):
    packages = f"Package: qemu\nVersion: {version}\nArchitecture: all\nFilename: qemu.deb\n"
    folder = archive / "dists" / suite
    (folder / "main/binary-all").mkdir(parents=True)
    (folder / "main/binary-all/Packages").write_text(packages)
    digest = hashlib.sha256(packages.encode()).hexdigest()
    (folder / "Release").write_text(
        f"Origin: {origin}\nCodename: {suite}\nArchitectures: all\nComponents: main\n"
        f"SHA256:\n {digest} {len(packages)} main/binary-all/Packages\n"
    )


@pytest.fixture
def apt_on(tmp_path, monkeypatch):
    publish(tmp_path / "debian", "Debian", "bookworm", 7)
    publish(tmp_path / "debian", "Debian Backports", "bookworm-backports", 10)
    publish(tmp_path / "vendor", "Vendor", "bookworm", 99)
    (tmp_path / "mirrors").write_text(f"file:{tmp_path}/debian\n")
    (tmp_path / "etc/sources.list.d").mkdir(parents=True)
    (tmp_path / "conf").write_text(f'Dir::Etc "{tmp_path}/etc"; Dir::State::status "/dev/null";')
    monkeypatch.setenv("APT_CONFIG", str(tmp_path / "conf"))
    monkeypatch.setattr(apt, "codename", lambda: "bookworm")

    def make(machine):
        (tmp_path / "etc/sources.list.d" / machine).write_text(MACHINES[machine].format(tmp_path))
        return apt.Apt(tmp_path / "cache")

    return make


@pytest.mark.parametrize("machine", MACHINES)
def test_further_suite_comes_from_the_distributions_mirror(apt_on, machine, monkeypatch):
    monkeypatch.setitem(apt.KEYRINGS, "Debian", "/dev/null trusted=yes")  # They are unsigned.
    own = apt_on(machine)
    own.update("bookworm-backports")
    assert "Version: 7\n" in own.show("qemu")
    assert "Version: 10\n" in own.show("qemu/bookworm-backports")


def test_unsigned_mirror_is_refused_although_the_machine_trusts_it(apt_on):
    with pytest.raises(CannotRunError, match="signed"):
        apt_on("plain.list").update("bookworm-backports")


def test_machine_without_a_mirror_of_its_suite_gets_one_line(apt_on, monkeypatch):
    monkeypatch.setattr(apt, "codename", lambda: "noble")
    with pytest.raises(CannotRunError, match="no mirror of the suite noble"):
        apt_on("plain.list").update()
