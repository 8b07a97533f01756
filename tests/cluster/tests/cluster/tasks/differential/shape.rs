//! Compares two answers by their status, their fields and the types of those.

use std::collections::BTreeMap;

use serde_json::Value;

/// Objects whose keys are data.
const MAPS: [&str; 5] = ["Labels", "Options", "DriverOpts", "Containers", "Networks"];

/// Status and body.
pub(super) type Reply = (u16, Value);

/// Type of each field by its path, and whether it ever has more than a zero value.
type Shape = BTreeMap<String, (&'static str, bool)>;

pub(super) fn differences(weft: &Reply, swarm: &Reply) -> Vec<String> {
    if weft.0 != swarm.0 {
        return vec![format!("status {} instead of {}", weft.0, swarm.0)];
    }
    let [own, theirs] = [weft, swarm].map(|(_, body)| {
        let mut shape = Shape::new();
        collect(String::new(), body, &mut shape);
        shape
    });
    let has_parent = |path: &str, shape: &Shape| {
        let parent = path.rsplit_once('.').map(|(parent, _)| parent);
        parent.is_none_or(|parent| shape.get(parent).is_some_and(|(kind, _)| *kind != "null"))
    };
    let missing = theirs
        .iter()
        .filter_map(|(path, (wanted, _))| match own.get(path) {
            None if has_parent(path, &own) => Some(format!("lacks {path}")),
            Some((found, _)) if found != wanted && *wanted != "null" => {
                Some(format!("has {found} instead of {wanted} in {path}"))
            }
            _ => None,
        });
    // Swarm omits many fields that have a zero value, and clients read both forms alike.
    let added = own.iter().filter(|(path, (_, is_set))| {
        *is_set && !theirs.contains_key(*path) && has_parent(path, &theirs)
    });
    missing
        .chain(added.map(|(path, _)| format!("adds {path}")))
        .collect()
}

/// Returns whether the value is more than a zero value.
fn collect(path: String, value: &Value, shape: &mut Shape) -> bool {
    let is_map = MAPS.iter().any(|name| path.ends_with(&format!(".{name}")));
    let mut children = |all: Vec<(&str, &Value)>| {
        let sets = all
            .into_iter()
            .map(|(key, child)| collect(format!("{path}.{key}"), child, shape));
        sets.filter(|is_set| *is_set).count() > 0
    };
    let (kind, is_set) = match value {
        Value::Null => ("null", false),
        Value::Bool(flag) => ("boolean", *flag),
        Value::Number(number) => ("number", number.as_f64() != Some(0.0)),
        Value::String(text) => ("string", !text.is_empty()),
        Value::Array(items) => (
            "array",
            children(items.iter().map(|it| ("*", it)).collect()),
        ),
        Value::Object(fields) if is_map => {
            let objects = fields.values().filter(|it| it.is_object());
            ("object", children(objects.map(|it| ("*", it)).collect()))
        }
        Value::Object(fields) => (
            "object",
            children(fields.iter().map(|(key, it)| (&**key, it)).collect()),
        ),
    };
    let known = shape.entry(path).or_insert((kind, false));
    *known = (
        if kind == "null" { known.0 } else { kind },
        known.1 || is_set,
    );
    is_set
}
