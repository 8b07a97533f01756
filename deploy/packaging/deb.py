"""Writes the Debian package."""

import os
import shutil
import tempfile
from email.utils import formatdate
from pathlib import Path
from subprocess import DEVNULL

from archive import compressed
from build import REPOSITORY, run
from release import COMPLETIONS, glibc_notice, required_glibc

TEMPLATES = Path(__file__).resolve().parent / "debian"
MAINTAINER = os.environ.get("DEBEMAIL", "weft developers <weft@localhost>")
CHANGES = """weft ({version}) unstable; urgency=medium

  * Release {version}. NEWS.gz lists the changes.

 -- {maintainer}  {date}
"""


def write(release, directory):
    tree = Path(tempfile.mkdtemp(prefix="weft-deb-"))
    tree.chmod(0o755)
    try:
        install(release, tree)
        controls(release, tree)
        file = directory / f"weft_{release.version}_{release.architecture}.deb"
        environment = {**os.environ, "SOURCE_DATE_EPOCH": str(release.time)}
        run("dpkg-deb", "--root-owner-group", "--build", tree, file, env=environment, stdout=DEVNULL)
        return file
    finally:
        shutil.rmtree(tree)


def install(release, tree):
    """Writes the files that the package installs."""

    def put(path, content, mode=0o644):
        file = tree / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content)
        file.chmod(mode)

    put("usr/bin/weft", release.program.read_bytes(), 0o755)
    unit = (REPOSITORY / "deploy/systemd/weft.service").read_text()
    put("lib/systemd/system/weft.service", unit.replace("/usr/local/bin/weft", "/usr/bin/weft").encode())
    put("usr/lib/modules-load.d/weft.conf", (REPOSITORY / "deploy/systemd/modules-load.conf").read_bytes())
    put("etc/weft/weft.toml", (REPOSITORY / "deploy/config/weft.toml").read_bytes())
    for shell, path in COMPLETIONS.items():
        put(path, release.completions[shell])
    for page in release.manual.iterdir():
        put(f"usr/share/man/man1/{page.name}.gz", compressed(page.read_bytes()))
    documents = "usr/share/doc/weft"
    date = formatdate(release.time)
    changes = CHANGES.format(version=release.version, maintainer=MAINTAINER, date=date)
    put(f"{documents}/changelog.gz", compressed(changes.encode()))
    put(f"{documents}/NEWS.gz", compressed((REPOSITORY / "CHANGELOG.md").read_bytes()))
    put(f"{documents}/{release.bill.name}.gz", compressed(release.bill.read_bytes()))
    terms = "".join(f" {line}".rstrip() + "\n" if line.strip() else " .\n" for line in mit_terms())
    put(f"{documents}/copyright", ((TEMPLATES / "copyright").read_text() + terms).encode())
    put(f"{documents}/NOTICE.gz", compressed(glibc_notice()))
    put("usr/share/lintian/overrides/weft", (TEMPLATES / "lintian-overrides").read_bytes())


def mit_terms():
    return (REPOSITORY / "LICENSE-MIT").read_text().splitlines()


def controls(release, tree):
    """Writes the package's description and scripts."""
    size = sum(file.stat().st_size for file in tree.rglob("*") if file.is_file()) // 1024
    glibc = required_glibc(release.program)
    depends = "Depends: libc6 (>= {}.{}), libgcc-s1\n".format(*glibc) if glibc else ""
    directory = tree / "DEBIAN"
    directory.mkdir()
    fields = {"version": release.version, "architecture": release.architecture, "maintainer": MAINTAINER}
    control = (TEMPLATES / "control").read_text().format(**fields, size=size, depends=depends)
    (directory / "control").write_text(control)
    (directory / "conffiles").write_text("/etc/weft/weft.toml\n")
    for script in ("preinst", "postinst", "prerm", "postrm"):
        shutil.copy(TEMPLATES / script, directory / script)
        (directory / script).chmod(0o755)
