//! Structs whose fields are part of an API object, such as a network's settings.

use std::collections::BTreeMap;

use serde::ser::Error;
use serde::{Serialize, Serializer};
use serde_json::Value;
use utoipa::openapi::schema::{AdditionalProperties, Object, Schema};
use utoipa::openapi::{OpenApi, RefOr};

/// Serializes only fields that differ from their defaults. An agent that is older than the command line, as
/// during an upgrade, rejects fields that it does not know.
pub(super) fn non_default<T, S>(part: &T, serializer: S) -> Result<S::Ok, S::Error>
where
    T: Serialize + Default,
    S: Serializer,
{
    let json = |part: &T| serde_json::to_value(part).map_err(S::Error::custom);
    let (Value::Object(fields), defaults) = (json(part)?, json(&T::default())?) else {
        return Err(S::Error::custom("only structs can be flattened"));
    };
    serializer.collect_map(
        fields
            .iter()
            .filter(|(name, value)| defaults[*name] != **value),
    )
}

/// Moves flattened fields to the schema of their object. utoipa describes them with `allOf`, which could not
/// state that requests reject unknown fields.
pub(crate) fn merge(document: &mut OpenApi) {
    let Some(components) = &mut document.components else {
        return;
    };
    let by_name = components.schemas.clone();
    for (name, schema) in &mut components.schemas {
        if let RefOr::T(Schema::AllOf(parts)) = schema {
            let mut whole = Object::default();
            whole.description = parts.description.take();
            for part in std::mem::take(&mut parts.items) {
                if let Some(RefOr::T(Schema::Object(part))) = resolve(part, &by_name) {
                    whole.schema_type = part.schema_type;
                    whole.required.extend(part.required);
                    whole.properties.extend(part.properties);
                }
            }
            match name.ends_with("Request") {
                true => reject_others(&mut whole),
                false => require_all(&mut whole),
            }
            *schema = RefOr::T(Schema::Object(whole));
        }
    }
}

fn resolve(
    schema: RefOr<Schema>,
    by_name: &BTreeMap<String, RefOr<Schema>>,
) -> Option<RefOr<Schema>> {
    match schema {
        RefOr::Ref(to) => by_name.get(to.ref_location.rsplit('/').next()?).cloned(),
        schema => Some(schema),
    }
}

fn reject_others(request: &mut Object) {
    request.additional_properties = Some(Box::new(AdditionalProperties::FreeForm(false)));
}

/// Responses contain every field that has a default in requests.
fn require_all(response: &mut Object) {
    for (name, property) in &mut response.properties {
        if let RefOr::T(Schema::Object(property)) = property
            && property.default.take().is_some()
        {
            response.required.push(name.clone());
        }
    }
}
