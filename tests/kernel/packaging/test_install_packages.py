# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `make setup` installs Debian packages without starting or enabling services.

The temporary files that it uses for this must be gone afterwards.
"""

from __future__ import annotations

import fcntl
import subprocess
from pathlib import Path

import pytest

from tools.paths import ROOT

# This script mounts an empty, private tmpfs on each folder that install.sh writes to.
PRIVATELY = """
mount -t tmpfs none /usr/sbin
mount -t tmpfs none /run
if [ "$2" ]; then printf "$2" > /usr/sbin/policy-rc.d; chmod 755 /usr/sbin/policy-rc.d; fi
PATH="$1:$PATH" sh packages/install.sh nginx-light
echo "status $?, left: $(find /usr/sbin /run -type f)"
cat /usr/sbin/policy-rc.d 2> /dev/null
"""
APT = """#!/bin/sh
[ "$1" = install ] || exit 0
/usr/sbin/policy-rc.d nginx start; echo "policy $?"
cat /run/systemd/system-preset/*
"""
APT_CONF = """
Dir::Etc "{folder}/empty";
Dir::Cache "{folder}";
Dir::State "{folder}";
Dir::State::status "{folder}/status";
"""
INSTALLED = "Package: nginx-light\nStatus: install ok installed\nVersion: 1\nArchitecture: all\n"


def install(folder: Path, apt: str, policy: str = "") -> list[str]:
    """Runs install.sh with the script `apt` as apt-get, and returns the output lines.

    `policy` is an administrator's existing policy-rc.d. The output ends with what is left of it.
    """
    program = folder / "apt-get"
    program.write_text(apt)
    program.chmod(0o755)
    command = ["unshare", "--mount", "sh", "-c", PRIVATELY, "sh", str(folder), policy]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return done.stdout.splitlines()


@pytest.mark.parametrize(("end", "status"), [("", 0), ("exit 100", 100), ("kill $PPID", 1)])
def test_no_service_is_started_or_enabled_during_the_installation(
    tmp_path: Path, end: str, status: int
) -> None:
    output = install(tmp_path, APT + end)
    assert output == ["policy 101", "disable *", f"status {status}, left: "]


def test_installation_continues_although_a_source_fails(tmp_path: Path) -> None:
    apt = APT.replace("\n", '\n[ "$1" != update ] || exit 100\n', 1)
    assert install(tmp_path, apt) == ["policy 101", "disable *", "status 0, left: "]


def test_existing_policy_rc_d_is_used_and_kept(tmp_path: Path) -> None:
    own = "#!/bin/sh\nexit 104\n"
    output = install(tmp_path, APT, own)
    left = "status 0, left: /usr/sbin/policy-rc.d"
    assert output == ["policy 104", "disable *", left, *own.splitlines()]


@pytest.mark.parametrize("lock", ["lists/lock", "lock-frontend", "archives/lock"])
@pytest.mark.needs("capabilities", "apt")
@pytest.mark.slow
@pytest.mark.linux61
def test_installation_waits_while_apt_is_locked(tmp_path: Path, lock: str) -> None:
    """The real apt runs on empty folders. The lock ends when apt has failed to get it."""
    for name in ("lists/partial", "archives/partial", "empty"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "status").write_text(INSTALLED)
    (tmp_path / "apt.conf").write_text(APT_CONF.format(folder=tmp_path))
    apt = f"""#!/bin/sh
APT_CONFIG={tmp_path}/apt.conf /usr/bin/apt-get "$@" && exit
find /usr/sbin -type f > {tmp_path}/policy
rm {tmp_path}/{lock}
exit 100
"""
    with (tmp_path / lock).open("w") as file:
        fcntl.lockf(file, fcntl.LOCK_EX)
        assert install(tmp_path, apt)[-1] == "status 0, left: "
    policy = (tmp_path / "policy").read_text()
    assert not policy or lock == "archives/lock", "a running upgrade could not restart services"
