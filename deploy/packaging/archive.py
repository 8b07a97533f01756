"""Writes archives whose bytes depend only on their files."""

import gzip
import io
import tarfile

from build import REPOSITORY
from release import glibc_notice

DOCUMENTS = ["CHANGELOG.md", "LICENSE-APACHE", "LICENSE-MIT"]
README = """weft {version}

Install weft as this host's agent, or upgrade it:    sudo ./weft install
Return to the previous version:                      sudo weft install --revert
Remove it:                                           sudo weft uninstall

`man` contains the manual pages, `completions` the scripts for bash, zsh and fish.
"""


class Tar:
    """A tar archive of files that belong to root."""

    def __init__(self, time):
        self.time, self.buffer, self.directories = time, io.BytesIO(), set()
        self.tar = tarfile.open(fileobj=self.buffer, mode="w", format=tarfile.GNU_FORMAT)

    def add(self, name, content, mode=0o644):
        """Adds a file and its directories."""
        parents = name.split("/")[:-1]
        for depth in range(1, len(parents) + 1):
            directory = "/".join(parents[:depth])
            if directory not in self.directories:
                self.directories.add(directory)
                self.tar.addfile(self.entry(directory, 0o755, tarfile.DIRTYPE))
        entry = self.entry(name, mode, tarfile.REGTYPE)
        entry.size = len(content)
        self.tar.addfile(entry, io.BytesIO(content))

    def entry(self, name, mode, kind):
        entry = tarfile.TarInfo(name)
        entry.mode, entry.type, entry.mtime, entry.uname, entry.gname = mode, kind, self.time, "root", "root"
        return entry

    def bytes(self):
        self.tar.close()
        return self.buffer.getvalue()


def compressed(content):
    return gzip.compress(content, 9, mtime=0)


def write(release, directory):
    """Writes the archive with the installer."""
    top = f"weft-{release.version}"
    tar = Tar(release.time)
    tar.add(f"{top}/README", README.format(version=release.version).encode())
    tar.add(f"{top}/weft", release.program.read_bytes(), 0o755)
    for name in DOCUMENTS:
        tar.add(f"{top}/{name}", (REPOSITORY / name).read_bytes())
    tar.add(f"{top}/NOTICE", glibc_notice())
    for shell, script in release.completions.items():
        tar.add(f"{top}/completions/weft.{shell}", script)
    for page in sorted(release.manual.iterdir()):
        tar.add(f"{top}/man/{page.name}", page.read_bytes())
    file = directory / f"{top}-{release.machine}-linux.tar.gz"
    file.write_bytes(compressed(tar.bytes()))
    return file
