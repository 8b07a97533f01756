//! Reads tokens and keys from standard input. Command line arguments would be visible to other users (ps(1))
//! and stay in the shell's history.

use std::io::{self, BufRead, IsTerminal};

use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};
use weft_api::exit::CliError;

/// Maximum input length, including surrounding white space.
const MAX_BYTES: u64 = 4096;

/// Reads a secret from standard input. On a terminal, prompts for `what` and hides the input.
pub(super) fn ask(what: &str) -> Result<String, CliError> {
    let stdin = io::stdin();
    if !stdin.is_terminal() {
        return Ok(first_line(stdin.lock())?);
    }
    let failed = |error: nix::Error| CliError::from(io::Error::from(error));
    eprint!("{what}: ");
    let shown = tcgetattr(&stdin).map_err(failed)?;
    let mut hidden = shown.clone();
    hidden.local_flags.remove(LocalFlags::ECHO);
    tcsetattr(&stdin, SetArg::TCSAFLUSH, &hidden).map_err(failed)?;
    let typed = first_line(stdin.lock());
    tcsetattr(&stdin, SetArg::TCSAFLUSH, &shown).map_err(failed)?;
    eprintln!();
    Ok(typed?)
}

/// Returns the first line that is not blank, without surrounding white space; empty if there is none.
fn first_line(input: impl BufRead) -> io::Result<String> {
    let mut input = input.take(MAX_BYTES);
    loop {
        let mut line = String::new();
        let read = input.read_line(&mut line)?;
        if read == 0 || !line.trim().is_empty() {
            return Ok(line.trim().to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whitespace_around_secret_is_ignored() {
        for text in ["key", "key\n", "\r\n \n\t key \r\n\n", "key\nanother\n"] {
            assert_eq!(first_line(text.as_bytes()).unwrap(), "key", "{text:?}");
        }
        assert_eq!(first_line(&b" \n\n"[..]).unwrap(), "");
        assert!(first_line(&[b'\n'; 1 << 20][..]).unwrap().is_empty());
    }
}
