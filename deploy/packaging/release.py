"""The files of a release, which all formats contain."""

import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from build import output, run, version

COMPLETIONS = {
    "bash": "usr/share/bash-completion/completions/weft",
    "zsh": "usr/share/zsh/vendor-completions/_weft",
    "fish": "usr/share/fish/vendor_completions.d/weft.fish",
}
GLIBC = """The program weft contains the GNU C Library, copyright Free Software Foundation, Inc. and others, under the license
below. Its source is Debian's package glibc {version}: https://snapshot.debian.org/package/glibc/

To link weft with another version of the library, run `cargo static` in weft's source.

"""


class Release:
    """A program without debug symbols, and the files that it generates."""

    def __init__(self, program, machine, architecture, bill, runnable):
        self.version, self.machine, self.architecture, self.bill = version(), machine, architecture, bill
        self.time = int(os.environ.get("SOURCE_DATE_EPOCH") or commit_time())
        self.directory = Path(tempfile.mkdtemp(prefix="weft-release-"))
        self.program = self.directory / "weft"
        strip = "strip" if machine == os.uname().machine else f"{machine}-linux-gnu-strip"
        run(strip, "--strip-unneeded", "-o", self.program, program)
        self.manual = self.directory / "man"
        # The generated files do not depend on the machine.
        run(runnable, "man", self.manual)
        self.completions = {}
        for shell in COMPLETIONS:
            script = subprocess.run([runnable, "completions", shell], check=True, stdout=subprocess.PIPE)
            self.completions[shell] = script.stdout

    def remove(self):
        shutil.rmtree(self.directory)


def required_glibc(program):
    """Returns the oldest version of glibc that a program runs with; `None` for a static program."""
    symbols = output("readelf", "--version-info", program)
    versions = re.findall(r"GLIBC_(\d+)\.(\d+)", symbols)
    return max(((int(major), int(minor)) for major, minor in versions), default=None)


def glibc_notice() -> bytes:
    """Returns what the license of glibc requires beside a program that contains it."""
    source = output("dpkg-query", "--show", "--showformat=${source:Version}", "libc-bin")
    return (GLIBC.format(version=source) + Path("/usr/share/common-licenses/LGPL-2.1").read_text()).encode()


def commit_time():
    """Returns the time of the commit; 1980 for an unpacked archive, the earliest time that all formats can store."""
    try:
        return output("git", "log", "-1", "--format=%ct")
    except subprocess.CalledProcessError:
        return 315532800
