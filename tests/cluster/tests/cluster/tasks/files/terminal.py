"""Runs `docker exec -it` with a shell in a terminal, resizes that, and exits with the shell's status."""

import os
import pty
import select
import sys
import termios


def ask_until(terminal: int, question: bytes, answer: bytes) -> None:
    said = b""
    while answer not in said:
        os.write(terminal, question + b"\n")
        while select.select([terminal], [], [], 0.2)[0]:
            said += os.read(terminal, 4096)


child, terminal = pty.fork()
if child == 0:
    os.execvp("docker", ["docker", "exec", "-it", sys.argv[1], "sh"])
ask_until(terminal, b"echo $((6 * 7))", b"42")
for rows, columns in [(30, 100), (41, 131)]:
    termios.tcsetwinsize(terminal, (rows, columns))
    ask_until(terminal, b"busybox stty size", f"{rows} {columns}".encode())
os.write(terminal, b"exit 5\n")
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
