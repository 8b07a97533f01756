//! Finds the agent's files. Its unit may select other ones than the defaults and `weft.toml`.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use weft_api::exit::CliError;
use weft_api::types::{Finding, Severity};
use weft_host::config::{Config, ConfigError, DEFAULT_FILE, Overrides};

use super::layout::{self, DROP_INS};

/// Returns the configuration of the service. Of an invalid one, only the paths count.
pub(crate) fn config() -> Result<Config, CliError> {
    Config::salvage(overrides(None)).map_err(|error| CliError::failed(error.to_string()))
}

/// Returns the paths that the unit and its drop-ins set. On a host without a unit, those of the process `agent`.
pub(crate) fn overrides(agent: Option<u32>) -> Overrides {
    let text = |path: &Path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into();
    if let (None, Some(pid)) = (layout::unit(), agent) {
        let parts = ["environ", "cmdline"].map(|name| format!("/proc/{pid}/{name}"));
        let words: [String; 2] = parts.map(|path| text(Path::new(&path)));
        return scan(words.iter().flat_map(|words| words.split('\0')));
    }
    let entries = DROP_INS.iter().flat_map(fs::read_dir).flatten().flatten();
    let mut drop_ins: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    drop_ins.retain(|path| path.extension().is_some_and(|ending| ending == "conf"));
    drop_ins.sort_by(|one, other| one.file_name().cmp(&other.file_name()));
    let files = layout::unit()
        .into_iter()
        .chain(drop_ins.iter().map(AsRef::as_ref));
    of_unit(&files.map(text).collect::<Vec<String>>().join("\n"))
}

/// Returns the paths that the lines of a unit set.
pub(super) fn of_unit(unit: &str) -> Overrides {
    let unit = unit.replace("\\\n", " ");
    let (mut variables, mut command) = (String::new(), "");
    for (key, value) in unit.lines().filter_map(|line| line.split_once('=')) {
        let added = match key.trim() {
            "Environment" => value.to_owned(),
            "EnvironmentFile" => {
                let text = fs::read_to_string(value.trim().trim_start_matches('-'));
                let text = text.unwrap_or_default();
                let lines = text.lines().filter(|line| !line.starts_with('#'));
                lines.collect::<Vec<_>>().join(" ")
            }
            "ExecStart" => {
                command = value;
                continue;
            }
            _ => continue,
        };
        variables = format!("{variables} {added}");
    }
    let words = format!("{variables} {command}").replace(['"', '\''], "");
    scan(words.split_whitespace())
}

/// Reads variables and flags. Later words take precedence.
fn scan<'a>(mut words: impl Iterator<Item = &'a str>) -> Overrides {
    let mut found = Overrides::default();
    while let Some(word) = words.next() {
        let (name, value) = word.split_once('=').unzip();
        let path = match name.unwrap_or(word) {
            "--config" | "WEFT_CONFIG" => &mut found.file,
            "--data-dir" | "WEFT_DATA_DIR" => &mut found.data_dir,
            "--run-dir" | "WEFT_RUN_DIR" => &mut found.run_dir,
            "--socket" | "WEFT_SOCKET" => &mut found.socket,
            _ => continue,
        };
        let value = value.or_else(|| words.next()).map(PathBuf::from);
        *path = value.filter(|value| value.is_absolute());
    }
    found
}

/// Returns why the configuration is invalid. An installation creates a missing default file.
pub(crate) fn config_error(overrides: Overrides, is_installing: bool) -> Option<String> {
    let error = Config::load(overrides).err()?;
    let is_harmless = matches!(&error, ConfigError::Read { file, source } if match source.kind() {
        ErrorKind::NotFound => is_installing && file == Path::new(DEFAULT_FILE),
        kind => kind == ErrorKind::PermissionDenied,
    });
    (!is_harmless).then(|| error.to_string())
}

pub(crate) fn invalid_config(why: &str) -> Finding {
    let message = format!("the agent cannot start with its configuration: {why}");
    Finding::new(
        Severity::Error,
        "start",
        message,
        "correct the configuration file",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_precede_variables() {
        let unit = "ExecStart=weft agent --socket /old\n# Environment=WEFT_CONFIG=/no\n\
                    ExecStart=\nExecStart=weft agent \\\n  --data-dir /srv/weft\n\
                    Environment=\"WEFT_DATA_DIR=/other\" WEFT_RUN_DIR=/run/mesh\n";
        let expected = Overrides {
            data_dir: Some("/srv/weft".into()),
            run_dir: Some("/run/mesh".into()),
            ..Overrides::default()
        };
        assert_eq!(of_unit(unit), expected);
    }
}
