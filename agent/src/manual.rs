//! Compares `docs/reference.md` and `docs/settings.md` with the code.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

const SUBJECTS: &str = include_str!("../../raft/model/src/fault.rs");
const PAGES: &str = concat!(
    include_str!("../../docs/reference.md"),
    include_str!("../../docs/settings.md")
);
const CONFIGURATION: &str = include_str!("../../deploy/config/weft.toml");

/// Names in the first column of a section's tables.
fn documented(section: &str) -> BTreeSet<&'static str> {
    let heading = format!("\n## {section}\n");
    let (_, rest) = PAGES.split_once(heading.as_str()).unwrap();
    let section = rest.split("\n## ").next().unwrap();
    let rows = section.lines().filter_map(|line| line.strip_prefix("| "));
    let cells = rows.filter_map(|row| row.split('|').next());
    // Names are between backticks.
    let names = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    names.collect()
}

/// The agent's sources without their tests, and without the log's targets, which look like metrics.
fn sources() -> String {
    let mut text = String::new();
    let mut folders = vec![PathBuf::from(env!("CARGO_MANIFEST_DIR"))];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.extend(
                    Some(path).filter(|path| !path.ends_with("tests") && !path.ends_with("log")),
                );
            } else if path.extension().is_some_and(|ending| ending == "rs")
                && !["tests.rs", "manual.rs", "released.rs"]
                    .iter()
                    .any(|test| path.ends_with(test))
            {
                let file = fs::read_to_string(&path).unwrap();
                text += file.split("\n#[cfg(test)]\nmod tests").next().unwrap();
            }
        }
    }
    text
}

/// The body of the item that begins with `start`.
fn item<'a>(sources: &'a str, start: &str) -> &'a str {
    let (_, rest) = sources.split_once(start).unwrap();
    rest.split("\n}\n").next().unwrap()
}

/// String literals of lower-case letters and underscores.
fn names(code: &str) -> BTreeSet<&str> {
    let literals = code.split('"').filter(|text| !text.is_empty());
    literals
        .filter(|text| text.chars().all(|c| c.is_ascii_lowercase() || c == '_'))
        .collect()
}

pub(crate) fn documented_metrics() -> BTreeSet<String> {
    metrics_among(documented("Metrics"))
}

fn metrics_among(names: BTreeSet<&str>) -> BTreeSet<String> {
    let metrics = names.into_iter();
    let metrics = metrics.filter(|name| name.starts_with("weft_") || name.starts_with("process_"));
    metrics.map(str::to_owned).collect()
}

/// Also finds a metric that agents serve only in rare states. `tests/cluster/scripts/monitoring` checks that
/// they serve the others.
#[test]
fn metrics_are_documented() {
    assert_eq!(documented_metrics(), metrics_among(names(&sources())));
}

#[test]
fn status_is_documented() {
    let (page, sources) = (documented("Status"), sources());
    let literals = item(SUBJECTS, "impl fmt::Display")
        .split('"')
        .skip(1)
        .step_by(2);
    for object in literals.filter(|it| !it.contains('{')) {
        assert!(page.contains(object), "`{object}` is missing");
    }
    for entry in page {
        let text = entry.trim_end_matches(" NAME");
        let is_used = sources.contains(text) || SUBJECTS.contains(text);
        assert!(is_used, "`{entry}` is obsolete");
    }
}

#[test]
fn drop_counters_are_documented() {
    let page = documented("Dropped packets and refused requests");
    let sources = sources();
    for counter in names(item(&sources, "fn drops(")) {
        assert!(page.contains(counter), "`{counter}` is missing");
    }
    for entry in page {
        let literal = format!("\"{entry}\"");
        assert!(sources.contains(&literal), "`{entry}` is obsolete");
    }
}

#[test]
fn events_are_documented() {
    let (page, sources) = (documented("Events"), sources());
    let variants = item(&sources, "pub enum EventAction {").lines();
    let variants = variants.filter_map(|line| line.trim().strip_suffix(','));
    for variant in variants.filter(|line| !line.starts_with("//")) {
        let action = variant.to_lowercase();
        assert!(page.contains(action.as_str()), "`{action}` is missing");
    }
}

#[test]
fn configuration_is_documented() {
    let mut keys = BTreeSet::new();
    let mut table = String::new();
    for line in CONFIGURATION.lines() {
        if let Some(name) = line.strip_prefix('[') {
            table = name.replace(']', ".");
        }
        // Keys without a default are comments.
        let line = line.strip_prefix("# ").unwrap_or(line);
        let key = line.split_once(" = ").map_or("", |(key, _)| key);
        if !key.is_empty() && !key.contains(' ') {
            keys.insert(format!("{table}{key}"));
        }
    }
    let page = documented("Configuration").into_iter();
    assert_eq!(page.map(str::to_owned).collect::<BTreeSet<_>>(), keys);
}
