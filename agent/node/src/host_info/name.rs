use weft_api::name;
use weft_model::{Node, View};

/// Default names of hosts without a configured name.
const NAMELESS: [&str; 2] = ["localhost", "localhost.localdomain"];

/// Returns the node's new name if the hostname `wanted` requires one. A node has its host's name, with a
/// number if another node already has that name.
pub(super) fn changed(row: &Node, wanted: &str, view: &View) -> Option<String> {
    if name::check_node(wanted).is_err() || NAMELESS.contains(&wanted) {
        return None;
    }
    let number = row.name.strip_prefix(wanted);
    let number = number.and_then(|rest| rest.strip_prefix('-'));
    let is_numbered = number.is_some_and(|number| number.parse::<u32>().is_ok());
    let mut others = view.nodes.values().filter(|node| node.id != row.id);
    let is_taken = others.any(|node| node.name.eq_ignore_ascii_case(wanted));
    let is_right = row.name == wanted || is_numbered && is_taken;
    (!is_right).then(|| wanted.to_owned())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn node_name_follows_hostname() {
        let mut view = weft_model::samples::view();
        let mut nodes = view.nodes.values().cloned();
        let (one, other) = (nodes.next().unwrap(), nodes.next().unwrap());
        drop(nodes);
        let named = |name: &str| Node {
            name: name.to_owned(),
            ..Node::clone(&one)
        };
        let other = Node {
            name: "db".to_owned(),
            ..Node::clone(&other)
        };
        view.nodes.insert(other.id, Arc::new(other));
        for (row, host, expected) in [
            ("h1", "h1", None),
            ("h1", "db7", Some("db7")),
            ("h1", "H1", Some("H1")),
            // Another node has that name.
            ("db-2", "db", None),
            ("h1", "db", Some("db")),
            // The name is free again.
            ("web-2", "web", Some("web")),
            ("h1", "localhost", None),
            ("h1", "a b", None),
        ] {
            let changed = changed(&named(row), host, &view);
            assert_eq!(changed.as_deref(), expected, "{row} on {host}");
        }
    }
}
