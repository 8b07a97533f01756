//! Adds the limits and required fields of requests to the OpenAPI document. utoipa's attributes accept only
//! literals, which would repeat the cluster's constants.

use std::ops::RangeInclusive;

use utoipa::openapi::schema::{ArrayItems, Object, Schema};
use utoipa::openapi::{OpenApi, RefOr};
use weft_model::name::{ALIAS_PATTERN, NAME_PATTERN};
use weft_model::{Vni, limits};

use self::Limit::{Aliases, Count, Length, Name, Range, Required};
use crate::MAX_WAIT;

#[derive(Clone, Copy)]
enum Limit {
    /// The default, an empty value, is refused.
    Required,
    Name,
    Aliases,
    /// Most bytes of a text.
    Length(usize),
    /// Most entries of a list or map.
    Count(usize),
    Range(u64, u64),
}

const PORT: Limit = Range(1, u16::MAX as u64);
const ANY_U16: Limit = Range(0, u16::MAX as u64);

/// Schemas, their fields, and the limit of these.
type Rule = (&'static [&'static str], &'static [&'static str], Limit);

const NETWORK: &[&str] = &["NetworkCreateRequest", "NetworkUpdateRequest"];
const ENDPOINT: &[&str] = &["AttachRequest", "EndpointUpdateRequest"];
const SERVICE: &[&str] = &[
    "ServiceCreateRequest",
    "ServiceUpdateRequest",
    "PublishRequest",
];
const HEALTH: &[&str] = &["HealthCheck", "HealthUpdate"];
const LABELS: &[&str] = &["labels", "labels_add"];

#[rustfmt::skip]
fn rules() -> Vec<Rule> {
    vec![
        (&["InitRequest"], &["data_path_port", "esp_port"], range(limits::DATA_PATH_PORTS)),
        (&["EncryptionRequest"], &["port"], range(limits::DATA_PATH_PORTS)),
        (&["InitRequest"], &["default_addr_pools"], Count(limits::POOLS)),
        (&["InitRequest"], &["default_addr_pool_mask_length"],
            range(limits::SUBNET_PREFIX_SHORTEST..=limits::SUBNET_PREFIX_LONGEST)),
        (&["InitRequest"], &["cert_expiry_s"], range(limits::CERT_EXPIRIES_S)),
        (&["JoinRequest"], &["token"], Required),
        (&["NodeUpdateRequest"], &["labels_add"], Count(limits::LABELS)),
        (&["WaitRequest"], &["timeout_ms"], Range(0, MAX_WAIT.as_secs() * 1000)),
        (&["TraceRequest", "CaptureRequest"], &["wait_ms", "duration_ms"], Range(1, MAX_WAIT.as_secs() * 1000)),
        (&["FlowsRequest"], &["since_s"], Range(1, MAX_WAIT.as_secs())),
        (&["CaptureRequest"], &["port"], ANY_U16),
        (&["CaptureRequest"], &["snaplen"], range(1..=u32::MAX)),
        (NETWORK, &["name"], Required),
        (NETWORK, &["name"], Name),
        (NETWORK, LABELS, Count(limits::LABELS)),
        (NETWORK, &["subnets", "subnets_add", "gateways", "ip_ranges"], Count(limits::SUBNETS_PER_NETWORK)),
        (NETWORK, &["aux_addresses"], Count(limits::AUX_ADDRESSES)),
        (NETWORK, &["routes", "routes_add"], Count(limits::ROUTES_PER_NETWORK)),
        (NETWORK, &["vni"], range(1..=Vni::MAX.get())),
        (&["NetworkCreateRequest"], &["mtu"], range(limits::MTUS)),
        (&["NetworkUpdateRequest"], &["mtu"], range(0..=*limits::MTUS.end())),
        (ENDPOINT, &["name"], Name),
        (ENDPOINT, LABELS, Count(limits::LABELS)),
        (ENDPOINT, &["aliases", "aliases_add"], Aliases),
        (ENDPOINT, &["ifname"], Length(limits::IFNAME_BYTES)),
        (ENDPOINT, &["netns"], Length(limits::PATH_BYTES)),
        (ENDPOINT, &["pid"], range(1..=u32::MAX)),
        (ENDPOINT, &["weight"], ANY_U16),
        (&["RuntimeContainer"], &["aliases"], Count(limits::ALIASES)),
        (&["Kind", "Probe"], &["command"], Count(limits::COMMAND_ARGUMENTS)),
        (&["ServiceCreateRequest"], &["name", "networks"], Required),
        (SERVICE, &["name"], Name),
        (SERVICE, LABELS, Count(limits::LABELS)),
        (SERVICE, &["networks", "networks_add"], Count(limits::NETWORKS_PER_SERVICE)),
        (SERVICE, &["ports", "ports_add"], Count(limits::PORTS_PER_SERVICE)),
        (SERVICE, &["drain_timeout_ms"], range(limits::DRAIN_TIMEOUTS_MS)),
        (&["ServiceCreateRequest"], &["idle_timeout_s"], range(limits::IDLE_TIMEOUTS_S)),
        (&["ServiceUpdateRequest"], &["idle_timeout_s"], range(0..=*limits::IDLE_TIMEOUTS_S.end())),
        (&["Affinity"], &["timeout_s"], range(limits::AFFINITY_TIMEOUTS_S)),
        (&["Port", "PortKey"], &["published"], ANY_U16),
        (&["Port", "Probe"], &["target", "port"], PORT),
        (&["Port"], &["allow_from"], Count(limits::ALLOW_FROM)),
        (&["Probe"], &["path"], Length(limits::PATH_BYTES)),
        (HEALTH, &["interval_ms"], range(limits::HEALTH_INTERVALS_MS)),
        (HEALTH, &["timeout_ms"], range(limits::HEALTH_TIMEOUTS_MS)),
        (HEALTH, &["retries"], range(limits::HEALTH_RETRIES)),
        (&["PolicyCreateRequest"], &["name"], Name),
        (&["PolicyRules", "PolicyUpdateRequest"], &["selectors", "allow_from", "allow_to", "deny_from", "deny_to"],
            Count(limits::POLICY_ENTRIES)),
    ]
}

fn range<T: Into<u64>>(range: RangeInclusive<T>) -> Limit {
    let (least, most) = range.into_inner();
    Range(least.into(), most.into())
}

/// Adds all limits.
pub(super) fn add(document: &mut OpenApi) {
    let Some(components) = &mut document.components else {
        return;
    };
    for (names, fields, limit) in rules() {
        for field in fields {
            let mut is_used = false;
            for name in names {
                let schema = components.schemas.get_mut(*name);
                is_used |= schema.is_some_and(|schema| limit.add_to_field(schema, field));
            }
            debug_assert!(is_used, "{names:?} have no field {field}");
        }
    }
}

impl Limit {
    /// Returns whether the schema has the field.
    fn add_to_field(self, schema: &mut RefOr<Schema>, name: &str) -> bool {
        match schema {
            RefOr::T(Schema::OneOf(choice)) => {
                let variants = choice.items.iter_mut();
                variants.fold(false, |found, one| self.add_to_field(one, name) | found)
            }
            RefOr::T(Schema::Object(object)) => {
                let Some(RefOr::T(field)) = object.properties.get_mut(name) else {
                    return false;
                };
                if matches!(self, Required) {
                    object.required.push(name.to_owned());
                }
                self.add_to(field)
            }
            _ => false,
        }
    }

    /// Returns whether the limit fits the field's type.
    fn add_to(self, field: &mut Schema) -> bool {
        match (self, field) {
            (Required, Schema::Object(text)) => (text.default, text.min_length) = (None, Some(1)),
            (Required, Schema::Array(list)) => (list.default, list.min_items) = (None, Some(1)),
            (Name, Schema::Object(text)) => set_form(text, NAME_PATTERN, limits::DNS_LABEL_BYTES),
            (Aliases, Schema::Array(list)) => {
                list.max_items = Some(limits::ALIASES);
                if let ArrayItems::RefOrSchema(item) = &mut list.items
                    && let RefOr::T(Schema::Object(text)) = item.as_mut()
                {
                    set_form(text, ALIAS_PATTERN, limits::DNS_NAME_BYTES);
                }
            }
            (Length(most), Schema::Object(text)) => text.max_length = Some(most),
            (Count(most), Schema::Array(list)) => list.max_items = Some(most),
            (Count(most), Schema::Object(map)) => map.max_properties = Some(most),
            (Range(least, most), Schema::Object(number)) => {
                (number.minimum, number.maximum) = (Some(least.into()), Some(most.into()));
            }
            _ => return false,
        }
        true
    }
}

fn set_form(text: &mut Object, pattern: &str, length: usize) {
    (text.pattern, text.max_length) = (Some(pattern.to_owned()), Some(length));
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_number_of_a_request_has_a_maximum() {
        let document = serde_json::to_value(crate::server::document()).unwrap();
        let schemas = &document["components"]["schemas"];
        let all = schemas.as_object().unwrap().iter();
        for (name, schema) in all.filter(|(_, schema)| schema["additionalProperties"] == false) {
            for (field, it) in schema["properties"].as_object().unwrap() {
                let is_number = it["type"].to_string().contains("integer") && field != "revision";
                assert_eq!(it["maximum"].is_u64(), is_number, "{name}.{field}");
            }
        }
        assert_eq!(schemas["Port"]["properties"]["target"]["maximum"], 65_535);
        let name = &schemas["NetworkCreateRequest"]["properties"]["name"];
        assert!(
            name["pattern"].is_string() && name["maxLength"] == 63 && name["default"].is_null(),
            "{name}"
        );
    }
}
