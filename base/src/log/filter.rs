//! Parses the log filter of `--log-level`: a level for weft, `TARGET=LEVEL` pairs, or both.

use tracing_subscriber::filter::{LevelFilter, Targets};

/// The Raft library.
const RAFT: &str = "openraft";
/// Its modules that log an error if their work is in progress while the agent stops. Real failures also reach
/// the library's core, which logs them.
const RAFT_TASKS: [&str; 4] = [
    "openraft::raft",
    "openraft::core::heartbeat",
    "openraft::core::sm",
    "openraft::replication::stream_state",
];

/// Targets of the previous release, each with the present target of its code. Filters accept both.
const MOVED: [(&str, &str); 2] = [
    ("weft_raft::identity", "weft_transport::identity"),
    ("weft_raft::transport", "weft_transport::quic"),
];

/// Parses `--log-level`. A bare level applies to weft; libraries then log only warnings and errors. The Raft
/// library logs only errors unless the level is `debug` or `trace`, because it warns about every message to an
/// unreachable manager.
///
/// # Errors
/// If a level is unknown. Treating it as a target would disable weft's log.
pub fn parse(text: &str) -> Result<Targets, String> {
    let parts = text.split(',').map(|part| one(part.trim()));
    let mut parts = parts.collect::<Result<Vec<_>, _>>()?;
    // Explicit targets override bare levels, and modules their crate, whatever their order.
    parts.sort_by_key(|(target, _)| *target);
    let filter = parts
        .into_iter()
        .fold(Targets::new(), |filter, (target, level)| match target {
            "" => with_bare(filter, level),
            RAFT => filter
                .with_target(RAFT, level)
                .with_targets(RAFT_TASKS.map(|task| (task, level))),
            _ => filter.with_targets(selected(target).into_iter().map(|now| (now, level))),
        });
    Ok(filter)
}

/// Returns a target, and those to which its code has moved.
fn selected(target: &str) -> Vec<String> {
    let mut targets = vec![target.to_owned()];
    // `weft` selects them anyway.
    if !target.starts_with("weft_") {
        return targets;
    }
    for (before, now) in MOVED {
        let moved = targets.iter().filter_map(|target| {
            let module = target
                .strip_prefix(before)
                .or(before.starts_with(target).then_some(""))?;
            Some(format!("{now}{module}"))
        });
        targets.extend(Vec::from_iter(moved));
    }
    targets
}

/// Parses one part of the filter to a target, which is empty for a bare level, and its level.
fn one(part: &str) -> Result<(&str, LevelFilter), String> {
    let (target, wanted) = part.split_once('=').unwrap_or(("", part));
    match level(wanted.trim()) {
        Some(level) if target.is_empty() || is_target(target) => Ok((target, level)),
        // A target without a level logs everything.
        None if target.is_empty() && part.starts_with("weft") && is_target(part) => {
            Ok((part, LevelFilter::TRACE))
        }
        _ => Err(format!(
            "`{}` is not a log level; write error, warn, info, debug, trace or off, or \
             TARGET=LEVEL,.. such as info,weft_raft=debug",
            part.escape_debug()
        )),
    }
}

/// Adds a bare level.
fn with_bare(filter: Targets, level: LevelFilter) -> Targets {
    let (raft, tasks) = match level {
        LevelFilter::DEBUG | LevelFilter::TRACE => (LevelFilter::WARN, LevelFilter::WARN),
        _ => (level.min(LevelFilter::ERROR), LevelFilter::OFF),
    };
    filter
        .with_default(level.min(LevelFilter::WARN))
        .with_target("weft", level)
        .with_target(RAFT, raft)
        .with_targets(RAFT_TASKS.map(|task| (task, tasks)))
}

/// Parses a level. Also accepts the names that syslog, Docker and Python use.
fn level(text: &str) -> Option<LevelFilter> {
    let text = text.to_ascii_lowercase();
    match text.as_str() {
        "" => None,
        "warning" => Some(LevelFilter::WARN),
        "err" | "crit" | "critical" | "alert" | "emerg" | "fatal" | "panic" => {
            Some(LevelFilter::ERROR)
        }
        "notice" | "information" => Some(LevelFilter::INFO),
        "none" => Some(LevelFilter::OFF),
        other => other.parse().ok(),
    }
}

/// Whether a text can be a module path, such as `weft_raft::store`.
fn is_target(text: &str) -> bool {
    let in_path = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b':' | b'-');
    !text.is_empty() && text.bytes().all(in_path)
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    /// The most detailed level that weft's raft crate and quinn log with a filter.
    fn enabled(text: &str) -> [Option<Level>; 2] {
        let filter = parse(text).unwrap();
        let levels = [
            Level::TRACE,
            Level::DEBUG,
            Level::INFO,
            Level::WARN,
            Level::ERROR,
        ];
        ["weft_raft::store", "quinn::endpoint"].map(|target| {
            let logged = |level: &&Level| filter.would_enable(target, level);
            levels.iter().find(logged).copied()
        })
    }

    #[test]
    fn bare_level_applies_to_weft() {
        let (error, warn) = (Some(Level::ERROR), Some(Level::WARN));
        for (text, weft, others) in [
            ("info", Some(Level::INFO), warn),
            ("TRACE", Some(Level::TRACE), warn),
            ("warn", warn, warn),
            ("warning", warn, warn),
            ("Warning", warn, warn),
            ("error", error, error),
            ("fatal", error, error),
            (" notice\n", Some(Level::INFO), warn),
            ("off", None, None),
        ] {
            assert_eq!(enabled(text), [weft, others], "{text}");
        }
    }

    #[test]
    fn targets_have_separate_levels() {
        let (info, debug) = (Some(Level::INFO), Some(Level::DEBUG));
        let warn = Some(Level::WARN);
        assert_eq!(enabled("info,quinn=debug"), [info, debug]);
        assert_eq!(enabled("info, weft_raft=DEBUG"), [debug, warn]);
        assert_eq!(enabled("warning,weft_raft::store=debug")[0], debug);
        assert_eq!(enabled("weft_raft"), [Some(Level::TRACE), None]);
    }

    #[test]
    fn targets_of_releases_still_select() {
        let targets = [
            "weft_transport::quic::dial",
            "weft_transport::identity",
            "weft_raft::store",
        ];
        for (text, shown) in [
            ("info,weft_raft=debug", [true, true, true]),
            (
                "info,weft_raft::transport::dial=debug",
                [true, false, false],
            ),
            (
                "weft_raft::identity=warn,weft_raft=debug",
                [true, false, true],
            ),
        ] {
            let filter = parse(text).unwrap();
            assert_eq!(
                targets.map(|target| filter.would_enable(target, &Level::DEBUG)),
                shown,
                "{text}"
            );
        }
    }

    #[test]
    fn unanswered_raft_requests_need_debug() {
        for (text, shown) in [
            ("info", false),
            ("warn", false),
            ("debug", true),
            ("info,openraft=warn", true),
            ("openraft::raft=off,openraft=warn", false),
        ] {
            let filter = parse(text).unwrap();
            let requests = "openraft::raft::raft_inner";
            assert_eq!(
                filter.would_enable(requests, &Level::ERROR),
                shown,
                "{text}"
            );
        }
    }

    #[test]
    fn interrupted_raft_tasks_need_debug() {
        for task in [
            "openraft::core::heartbeat::worker",
            "openraft::core::sm::worker",
            "openraft::replication::stream_state",
        ] {
            let shown = |text| parse(text).unwrap().would_enable(task, &Level::ERROR);
            assert_eq!(["info", "debug"].map(shown), [false, true], "{task}");
        }
    }

    #[test]
    fn openraft_warnings_need_debug() {
        for (text, shown) in [
            ("info", false),
            ("warn", false),
            ("info,weft_raft=debug", false),
            ("debug", true),
            ("trace", true),
            ("info,openraft=warn", true),
            ("openraft=warn,info", true),
        ] {
            let filter = parse(text).unwrap();
            let core = "openraft::core::raft_core";
            assert_eq!(filter.would_enable(core, &Level::WARN), shown, "{text}");
            assert!(filter.would_enable(core, &Level::ERROR), "{text}");
        }
    }

    #[test]
    fn unknown_levels_are_refused() {
        for text in [
            "verbos",
            "warnings",
            "",
            "info,",
            "a=b=c",
            "weft=loud",
            "info debug",
            "=info=",
        ] {
            let refused = parse(text).unwrap_err();
            assert!(
                refused.contains("is not a log level; write error"),
                "{refused}"
            );
        }
    }
}
