"""The suites that are no part of a tier. Run as a program, this prints the tiers and the suites."""

from __future__ import annotations

from dataclasses import dataclass

from tiers import TIERS


@dataclass(frozen=True)
class Suite:
    command: str
    content: str
    # Groups of tests/support/tools.
    tools: tuple[str, ...] = ()
    # Whether it runs the program of `cargo build`.
    needs_build: bool = False


LABS = ("cargo",)
HOSTS = ("cargo", "systemd")
PEERS = ("cargo", "bench")
SCRIPTS = "tests/cluster/scripts"
SUITES = {
    "structure": Suite("tests/structure", "the rules of ARCHITECTURE.md"),
    "manual": Suite(".ci/manual", "the links and sizes of the manual"),
    "runner": Suite("python3 -B tests/support/runner/tests.py", "the code behind tests/run"),
    "install-script": Suite("deploy/tests/install-script", "deploy/install against a server on loopback"),
    "release": Suite("deploy/tests/release", "the files that deploy/release has written", (*HOSTS, "release")),
    "systemd": Suite("tests/systemd/run", "an operator's tasks on hosts with systemd", HOSTS, True),
    "runtimes": Suite("tests/systemd/runtimes", "the container runtimes of three Debian releases", HOSTS, True),
    "kubernetes": Suite(f"{SCRIPTS}/kubernetes/run", "two nodes of Kubernetes", LABS, True),
    "nomad": Suite(f"{SCRIPTS}/nomad", "the example for Nomad", LABS, True),
    "traefik": Suite(f"{SCRIPTS}/traefik", "Traefik as a task and under `docker run`", LABS, True),
    "vm": Suite("tests/vm/run", "features of Debian's kernels, in a virtual machine", ("cargo", "vm"), True),
    "arm64": Suite("tests/vm/arm64", "the static program for arm64 in an emulator", ("arm64", "cross"), True),
    "fuzz": Suite("tests/fuzz/run", "the decoders under libFuzzer", ("fuzz",)),
    "bench": Suite("cargo bench -p weft-cluster-tests --", "most figures of the manual", PEERS),
    "bench-builds": Suite("tests/bench/builds", "several builds of weft side by side", PEERS),
    "bench-commands": Suite("tests/bench/commands", "everyday commands beside Swarm's", PEERS),
    "bench-encryption": Suite("tests/bench/encryption", "the start of encryption in a large cluster", PEERS),
    "bench-relay": Suite("tests/bench/relay", "a relayed stream beside Nebula's", PEERS),
    "bench-tasks": Suite("tests/systemd/beside-swarm", "tasks, images and volumes beside Swarm's", HOSTS),
}


def listing() -> str:
    tiers = [f"  {name:17} {content}" for name, content in TIERS.items()]
    suites = [f"  {name:17} {suite.content}" for name, suite in SUITES.items()]
    return "\n".join(["Tiers, of which `tests/run all` runs each:", *tiers, "Suites:", *suites])


if __name__ == "__main__":
    print(listing())
