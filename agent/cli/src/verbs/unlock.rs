use std::io::Write;

use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_api::types::{KeyChange, UnlockKey, UnlockRequest};

use crate::args::UnlockKeyArgs;
use crate::secret;

pub(super) async fn unlock(client: &Client, out: &mut dyn Write) -> Result<(), CliError> {
    let key = secret::ask("Unlock key")?;
    client.unlock(&UnlockRequest { key }).await?;
    writeln!(out, "This manager is unlocked.")?;
    Ok(())
}

pub(super) async fn unlock_key(
    client: &Client,
    args: UnlockKeyArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let change = match (args.rotate, args.remove) {
        (true, _) => KeyChange::Replace,
        (false, true) => KeyChange::Remove,
        (false, false) => KeyChange::Keep,
    };
    let answer = client.unlock_key(change).await?;
    match (&answer.key, args.quiet) {
        (Some(key), true) => Ok(writeln!(out, "{key}")?),
        (Some(_), false) => explain(&answer, out),
        (None, _) if args.remove => Ok(writeln!(out, "Managers no longer need a key to start.")?),
        (None, _) => Err(CliError::failed(
            "this cluster has no unlock key; create one with 'weft unlock-key --rotate'",
        )),
    }
}

/// Prints instructions for an unlock key.
pub(super) fn explain(answer: &UnlockKey, out: &mut dyn Write) -> Result<(), CliError> {
    let Some(key) = &answer.key else {
        return Ok(());
    };
    writeln!(
        out,
        "After each start of a manager's agent, run 'weft unlock' on that host and enter this key:\n\n    \
         {key}\n\nStore the key outside the cluster: managers cannot be unlocked without it."
    )?;
    Ok(())
}
