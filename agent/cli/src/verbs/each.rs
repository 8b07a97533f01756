//! Commands that remove several objects.

use weft_api::exit::CliError;

/// Continues after an error, like `rm`; the first error determines the exit status.
pub(super) async fn remove_each<T>(
    objects: impl IntoIterator<Item = T>,
    mut remove: impl AsyncFnMut(T) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut first = Ok(());
    for object in objects {
        match remove(object).await {
            Ok(()) => {}
            Err(error) if first.is_ok() => first = Err(error),
            Err(error) => crate::print_error(&error),
        }
    }
    first
}
