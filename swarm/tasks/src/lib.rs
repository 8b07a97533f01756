//! Swarm's service specs, the planner that turns them into tasks, and the containers of tasks.

#![deny(clippy::disallowed_methods, reason = "a pure core")]

pub mod beside;
mod constraint;
pub mod container;
pub mod decode;
pub mod filter;
pub mod options;
pub mod plan;
pub mod spec;
pub mod summary;
pub mod template;
pub mod validate;
pub mod version;
pub mod volumes;
pub mod writers;

#[cfg(test)]
mod tests;

use weft_model::limits::TASK_TEXT_BYTES;

/// Makes a text fit for a task's row or an error: one short line, without control characters.
pub fn short_line(text: &str) -> String {
    const GAP: &str = " .. ";
    let line = weft_base::terminal::line(text.trim());
    if line.len() <= TASK_TEXT_BYTES {
        return line.into_owned();
    }
    // Docker's errors end with their cause.
    let half = (TASK_TEXT_BYTES - GAP.len()) / 2;
    let (head, tail) = (
        line.floor_char_boundary(half),
        line.ceil_char_boundary(line.len() - half),
    );
    [&line[..head], GAP, &line[tail..]].concat()
}
