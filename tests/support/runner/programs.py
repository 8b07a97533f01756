"""Builds the workspace's test programs and lists their tests."""

from __future__ import annotations

import json
import os
import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
CARGO_TEST = ["cargo", "test", "--locked", "--workspace"]


class Broken(Exception):
    """The tests cannot be built, listed or selected."""


@dataclass(frozen=True)
class Program:
    """A test program: `raft` for the unit tests of weft-raft, `lb/kernel` for lb/tests/kernel."""

    name: str
    file: Path
    folder: Path


@dataclass(frozen=True)
class Test:
    program: Program
    name: str

    def __str__(self) -> str:
        return f"{self.program.name} {self.name}"


def build_weft() -> Path:
    (artifact,) = artifacts(["cargo", "build", "--locked"])
    return Path(artifact["executable"])


def build_tests() -> Iterator[Program]:
    """Yields each program as soon as it is linked, so that its tests run beside the rest of the build."""
    for artifact in artifacts([*CARGO_TEST, "--no-run"]):
        if artifact["profile"]["test"]:
            yield Program(name_of(artifact), Path(artifact["executable"]), Path(artifact["manifest_path"]).parent)


def artifacts(command: list[str]) -> Iterator[dict]:
    options = ["--quiet", "--message-format=json-render-diagnostics"]
    with subprocess.Popen([*command, *options], cwd=ROOT, stdout=subprocess.PIPE) as cargo:
        assert cargo.stdout
        yield from (message for message in map(json.loads, cargo.stdout) if message.get("executable"))
    if cargo.returncode:
        raise Broken(f"`{' '.join(command)}` failed")


def name_of(artifact: dict) -> str:
    # An ID ends with `#NAME@VERSION`, unless the package has its folder's name.
    package = artifact["package_id"].rpartition("#")[2].partition("@")[0]
    package, target = package.removeprefix("weft-").removesuffix("-tests"), artifact["target"]
    if target["kind"] == ["lib"] or target["name"] == package:
        return package
    return f"{package}/{target['name']}"


def tests_of(program: Program) -> list[Test]:
    listed = subprocess.run([program.file, "--list"], cwd=program.folder, capture_output=True, text=True, check=False)
    if listed.returncode:
        raise Broken(f"{program.name} does not list its tests: {listed.stderr}")
    return [Test(program, name) for name in names_in(listed.stdout)]


def names_in(listing: str) -> list[str]:
    return re.findall(r"^(.+): test$", listing, re.MULTILINE)


def cargo_environment() -> dict[str, str]:
    """Returns the environment that cargo would give a test."""
    config = (ROOT / ".cargo/config.toml").read_text()
    # Ubuntu 22.04's Python has no tomllib.
    return {**dict(re.findall(r'^([A-Z_]+) = "(.*)"$', config, re.MULTILINE)), **os.environ}
