//! Decodes JSON as Docker does: keys and variants ignore case, and `null` or `""` leaves a field's default.

use std::cell::RefCell;
use std::fmt;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{self, DeserializeOwned, IntoDeserializer, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};
use serde_json::Value;

use crate::short_line;

/// Unknown fields that are named one by one.
const WARNINGS: usize = 32;

/// Returns the value, and a warning for each unknown field that is not empty.
///
/// # Errors
/// The message begins with the path of the field.
pub fn decode<T: DeserializeOwned>(json: &[u8]) -> Result<(T, Vec<String>), String> {
    let value = serde_json::from_slice(json).map_err(|error| format!("invalid JSON: {error}"))?;
    let warnings = RefCell::default();
    let decoded = T::deserialize(Field {
        value,
        path: String::new(),
        warnings: &warnings,
    });
    let decoded = decoded.map_err(|error| short_line(&error.message))?;
    let mut warnings = warnings.into_inner();
    if warnings.len() > WARNINGS {
        let rest = warnings.split_off(WARNINGS).len();
        warnings.push(format!("{rest} further fields are ignored"));
    }
    Ok((decoded, warnings))
}

/// Whether a value says no more than its absence.
pub fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_zero),
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct FieldError {
    message: String,
    has_path: bool,
}

impl de::Error for FieldError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self {
            message: message.to_string(),
            has_path: false,
        }
    }

    /// Omits a text, which may be a password.
    fn invalid_type(found: de::Unexpected<'_>, expected: &dyn de::Expected) -> Self {
        match found {
            de::Unexpected::Str(_) => {
                Self::custom(format_args!("found a string, expected {expected}"))
            }
            _ => Self::custom(format_args!("found {found}, expected {expected}")),
        }
    }
}

struct Field<'a> {
    value: Value,
    path: String,
    warnings: &'a RefCell<Vec<String>>,
}

impl Field<'_> {
    fn child(&self, key: impl fmt::Display, value: Value) -> Self {
        let dot = if self.path.is_empty() { "" } else { "." };
        Self {
            value,
            path: format!("{}{dot}{key}", self.path),
            warnings: self.warnings,
        }
    }

    fn locate(&self, error: FieldError) -> FieldError {
        if error.has_path || self.path.is_empty() {
            return error;
        }
        FieldError {
            message: format!("{}: {error}", self.path),
            has_path: true,
        }
    }

    /// Keeps the known fields of an object, in their declared spelling.
    fn select(&mut self, known: &[&str]) {
        let Some(given) = self.value.as_object_mut().map(std::mem::take) else {
            return;
        };
        for (key, value) in given {
            match known.iter().find(|name| name.eq_ignore_ascii_case(&key)) {
                Some(name) if !value.is_null() && value != "" => self.value[name] = value,
                None if !is_zero(&value) => {
                    let path = short_line(&self.child(key, Value::Null).path);
                    self.warnings
                        .borrow_mut()
                        .push(format!("{path} is ignored: weft does not know this field"));
                }
                _ => {}
            }
        }
    }

    fn entries(&self, fields: serde_json::Map<String, Value>) -> Vec<(String, Self)> {
        fields
            .into_iter()
            .map(|(key, value)| (key.clone(), self.child(key, value)))
            .collect()
    }

    fn items(&self, items: Vec<Value>) -> Vec<Self> {
        items
            .into_iter()
            .enumerate()
            .map(|(place, item)| self.child(place, item))
            .collect()
    }
}

impl IntoDeserializer<'_, FieldError> for Field<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Field<'_> {
    type Error = FieldError;

    fn deserialize_any<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, FieldError> {
        let visited = match self.value.take() {
            Value::Object(fields) => {
                visitor.visit_map(MapDeserializer::new(self.entries(fields).into_iter()))
            }
            Value::Array(items) => {
                visitor.visit_seq(SeqDeserializer::new(self.items(items).into_iter()))
            }
            Value::String(text) => visitor.visit_string(text),
            Value::Number(number) => number.deserialize_any(visitor).map_err(de::Error::custom),
            Value::Bool(flag) => visitor.visit_bool(flag),
            Value::Null => visitor.visit_str(""),
        };
        visited.map_err(|error| self.locate(error))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldError> {
        visitor.visit_some(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        mut self,
        _: &str,
        known: &[&str],
        visitor: V,
    ) -> Result<V::Value, FieldError> {
        self.select(known);
        let visited = match self.value.take() {
            Value::Object(fields) => {
                visitor.visit_map(MapDeserializer::new(self.entries(fields).into_iter()))
            }
            _ => Err(de::Error::custom("expected an object")),
        };
        visited.map_err(|error| self.locate(error))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        _: &[&str],
        visitor: V,
    ) -> Result<V::Value, FieldError> {
        let text = self.value.as_str().unwrap_or_default().to_ascii_lowercase();
        visitor
            .visit_enum(text.into_deserializer())
            .map_err(|error| self.locate(error))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct
        newtype_struct seq tuple tuple_struct map identifier ignored_any
    }
}
