//! Marks of the services and networks that remain only for stopping tasks.

use super::{Id, Labels};

/// Label of a retired service or network: its former name.
pub const LABEL_RETIRED: &str = "weft.removed";

/// Returns the name of a retired row. It has at most 63 bytes.
pub fn retired_name(former: &str, id: Id) -> String {
    format!("{former:.42}-removed-{id:.12}")
}

/// The label alone is no proof: an operator may set it, and the leader deletes retired rows.
pub(super) fn is_retired(name: &str, id: Id, labels: &Labels) -> bool {
    let former = labels.get(LABEL_RETIRED);
    former.is_some_and(|former| name == retired_name(former, id))
}
