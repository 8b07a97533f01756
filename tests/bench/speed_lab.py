"""A lab whose hosts run no agent yet, for the benchmarks beside this file."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path

# Seconds for one command.
TIMEOUT = 600


class EmptyLab:
    def __init__(self, program: Path, hosts: int, cleanup: contextlib.ExitStack) -> None:
        if not os.access(program, os.X_OK) or not program.is_file():
            sys.exit(f"{program} is no program; name a build of weft, such as target/release/weft")
        self.program = program
        self.name = f"speed-{os.getpid()}"
        self.call(self.command("up", "--no-agents", f"--hosts={hosts}"))
        cleanup.callback(self.call, self.command("down"))

    def command(self, verb: str, *words: str) -> list[str]:
        return [str(self.program), "lab", verb, "--name", self.name, *words]

    def on(self, host: str, script: str, *words: str) -> str:
        """Runs a shell script with these arguments on a host, and returns its output."""
        return self.call(self.command("exec", host, "--", "sh", "-ec", script, "sh", *words))

    @staticmethod
    def call(command: list[str]) -> str:
        result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT)
        if result.returncode != 0:
            sys.exit(f"{' '.join(command)}: {result.stderr.strip()}")
        return result.stdout.strip()
