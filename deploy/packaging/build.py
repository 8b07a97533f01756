"""Builds the static programs."""

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parent.parent.parent
ELF_MACHINES = {62: "x86_64", 183: "aarch64"}


def run(*command, **options):
    return subprocess.run([str(word) for word in command], check=True, **options)


def output(*command):
    return run(*command, cwd=REPOSITORY, text=True, stdout=subprocess.PIPE).stdout.strip()


def version():
    return tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]["package"]["version"]


def programs(machines):
    """Returns the path of the program for each machine. Fails before the first build if a tool is missing."""
    for machine in machines:
        if not Path(output("rustc", "--print", "target-libdir", "--target", target(machine))).is_dir():
            sys.exit(f"deploy/release: the toolchain lacks {machine}; run `rustup target add {target(machine)}`")
        if not shutil.which(compiler(machine)):
            package = f"gcc-{machine.replace('_', '-')}-linux-gnu"
            sys.exit(f"deploy/release: {compiler(machine)} is missing; install Debian's package {package}")
    changed = output("git", "status", "--porcelain")
    if changed:
        sys.exit(f"deploy/release: these files differ from the commit; commit or remove them:\n{changed}")
    return {machine: program(machine) for machine in machines}


def target(machine: str) -> str:
    return f"{machine}-unknown-linux-gnu"


def compiler(machine: str) -> str:
    return f"{machine}-linux-gnu-gcc"


def program(machine):
    directory = REPOSITORY / "target/packages"
    cargo_home = os.environ.get("CARGO_HOME", Path.home() / ".cargo")
    environment = {
        **os.environ,
        "CARGO_TARGET_DIR": str(directory),
        f"CARGO_TARGET_{target(machine).replace('-', '_').upper()}_LINKER": compiler(machine),
        # Messages of panics contain paths, which must not depend on who builds.
        "CARGO_ENCODED_RUSTFLAGS": f"-Ctarget-feature=+crt-static\x1f--remap-path-prefix={cargo_home}=/cargo",
        "WEFT_COMMIT": output("git", "rev-parse", "--short=12", "HEAD"),
    }
    run("cargo", "build", "--profile=dist", "--locked", f"--target={target(machine)}", cwd=REPOSITORY, env=environment)
    return directory / target(machine) / "dist/weft"


def machine_of(program: Path) -> str:
    """Returns the machine that the header of a program names (elf(5))."""
    with program.open("rb") as file:
        header = file.read(20)
    machine = ELF_MACHINES.get(int.from_bytes(header[18:], "little"))
    if not header.startswith(b"\x7fELF") or not machine:
        sys.exit(f"deploy/release: {program} is no program for x86_64 or aarch64")
    return machine
