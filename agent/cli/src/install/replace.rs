//! Lets a package take over from `weft install`, whose unit would take precedence.

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use weft_api::exit::CliError;
use weft_base::terminal::warn;

use super::layout::{self, MODULES, PACKAGED_PROGRAM, UNIT, previous};
use super::{changing, modules, purge, say, settings, unit};

/// Enables the unit of `weft install`.
const ENABLED: &str = "/etc/systemd/system/multi-user.target.wants/weft.service";

/// Runs the helper command with which packages replace a manual installation. Its configuration and data stay.
/// Also loads the modules that the package lists.
///
/// # Errors
/// If a file cannot be changed.
pub(crate) fn replace_installation() -> Result<ExitCode, CliError> {
    let (program, unit) = (layout::program(), Path::new(UNIT));
    purge::forget(&settings::config()?)?;
    // `systemctl edit --full` also writes this file for the package's unit.
    if unit::read(unit, Path::new(PACKAGED_PROGRAM)) != unit::UnitKind::Edited {
        if let Some(kept) = unit::remove(unit, program).map_err(changing(unit))? {
            say(&format_args!("Moved {UNIT} to {}", kept.display()))?;
        }
        if fs::read_link(ENABLED).is_ok_and(|target| target == unit) {
            weft_base::files::remove(Path::new(ENABLED)).map_err(changing(Path::new(ENABLED)))?;
        }
    }
    weft_base::files::remove(&previous(unit)).map_err(changing(unit))?;
    // A package must not change `/usr/local` (Debian Policy 9.1.2).
    if fs::symlink_metadata(program).is_ok_and(|found| found.is_file()) {
        warn(&format!(
            "the earlier program precedes {PACKAGED_PROGRAM} in PATH; replace it with 'ln -sf {PACKAGED_PROGRAM} \
             {}; rm -f {}'",
            program.display(),
            previous(program).display()
        ));
    }
    let list = Path::new(MODULES);
    modules::remove(list).map_err(changing(list))?;
    modules::load();
    Ok(ExitCode::SUCCESS)
}
