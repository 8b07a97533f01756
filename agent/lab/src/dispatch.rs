//! Entry point of the helper processes.

use std::ffi::OsString;
use std::process::ExitCode;

use weft_api::exit::CliError;

use crate::helper::HelperTask;

/// Runs a helper process of a lab. The process must have a single thread.
pub fn internal(args: Vec<OsString>) -> Result<ExitCode, CliError> {
    let role = match args.as_slice() {
        [json] => json
            .to_str()
            .and_then(|json| weft_base::json::parse(json).ok()),
        _ => None,
    };
    let done = match role {
        None => return Err(CliError::usage("this command is internal to weft lab")),
        Some(HelperTask::Launch(spec)) => crate::launch::run(&spec),
        Some(HelperTask::Supervise(spec)) => crate::supervisor::run(spec),
        Some(HelperTask::Hold(spec)) => crate::holder::run(&spec),
        Some(HelperTask::Enter(spec)) => crate::enter::run(&spec),
        Some(HelperTask::Ping(spec)) => crate::ping::run(&spec),
        Some(HelperTask::Serve(spec)) => crate::web::serve(&spec),
        Some(HelperTask::Fetch(spec)) => crate::web::fetch(&spec),
        Some(HelperTask::Pull(spec)) => crate::web::pull(&spec),
        Some(HelperTask::LookUp(names)) => crate::lookup::run(&names),
        Some(HelperTask::Watch) => crate::watch::run(),
    };
    done.map_err(|error| CliError::failed(format!("lab: {error:#}")))
}
