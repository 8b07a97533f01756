//! Formats clap's errors in one line, like all other errors.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, CommandFactory};
use tracing::Level;
use weft_api::exit::{EXIT_REFUSED, EXIT_USAGE};
use weft_base::terminal::tell_as;

use crate::args::Cli;
use crate::habits;

/// Subcommands whose command line is often typed without the preceding `--`.
const TAKE_COMMAND: [&str; 3] = ["weft run", "weft exec", "weft lab exec"];
/// The only flag with a value that may precede a subcommand.
const GLOBAL_FLAG: &str = "--socket";
/// Flag whose value must not appear in logs.
const SECRET_FLAG: &str = "--token";

/// Prints help and version to standard output, errors to standard error.
pub(super) fn report(error: &clap::Error, arguments: &[OsString]) -> ExitCode {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => match error.print() {
            Ok(()) => ExitCode::SUCCESS,
            Err(_) => ExitCode::from(EXIT_REFUSED),
        },
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let _ = error.print();
            ExitCode::from(EXIT_USAGE)
        }
        _ => {
            tell_as(Level::ERROR, &line(error, arguments));
            ExitCode::from(EXIT_USAGE)
        }
    }
}

/// Formats the error as one line that ends with a reference to the help. `arguments` exclude the program's
/// name.
pub(super) fn line(error: &clap::Error, arguments: &[OsString]) -> String {
    let (path, unknown) = path(&Cli::command(), arguments);
    let mut what = secret(error).unwrap_or_else(|| flattened(error));
    if error.kind() == ErrorKind::UnknownArgument && TAKE_COMMAND.contains(&&*path) {
        what += "; the command to run goes after '--'";
    }
    match error.kind() {
        ErrorKind::InvalidSubcommand => {
            if let [word, ..] = unknown[..]
                && let Some(advice) = habits::for_command(&path, &unknown)
            {
                // clap would suggest a command with a similar spelling and another meaning.
                what = format!("unknown command '{word}'; {advice}");
            }
        }
        ErrorKind::UnknownArgument | ErrorKind::MissingRequiredArgument => {
            if let Some(advice) = habits::for_arguments(&path) {
                what = format!("{what}; {advice}");
            }
        }
        _ => {}
    }
    format!("{what}; see '{path} --help'")
}

/// Returns the recognised subcommands, such as `weft network create`, and the words after them without options.
fn path<'a>(root: &Command, arguments: &'a [OsString]) -> (String, Vec<&'a str>) {
    let mut path = root.get_name().to_owned();
    let mut command = root;
    let mut unknown = Vec::new();
    let mut words = arguments.iter().map(|word| word.to_str().unwrap_or("?"));
    while let Some(word) = words.next() {
        if word == GLOBAL_FLAG {
            words.next();
        } else if unknown.is_empty()
            && let Some(next) = command.find_subcommand(word)
        {
            command = next;
            path = format!("{path} {}", next.get_name());
        } else if !word.starts_with('-') && word != "help" {
            unknown.push(word);
        }
    }
    (path, unknown)
}

/// Describes an invalid secret without its value.
fn secret(error: &clap::Error) -> Option<String> {
    match error.get(ContextKind::InvalidArg)? {
        ContextValue::String(flag) if flag.starts_with(SECRET_FLAG) => {}
        _ => return None,
    }
    let reason = std::error::Error::source(error)?;
    Some(format!("invalid value for '{SECRET_FLAG}': {reason}"))
}

/// Returns clap's message without prefix, usage and line breaks.
fn flattened(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let text = text.strip_prefix("error: ").unwrap_or(&text);
    let lines: Vec<&str> = text
        .lines()
        .map(str::trim)
        .take_while(|line| !line.starts_with("Usage:") && !line.starts_with("For more information"))
        .filter(|line| !line.is_empty())
        .collect();
    lines.join(" ").replace(" tip: ", "; ")
}
