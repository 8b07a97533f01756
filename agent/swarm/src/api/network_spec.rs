//! Converts Docker's request for a network to weft's.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::Deserialize;
use weft_api::types::NetworkCreateRequest;
use weft_model::protocol::Feature;
use weft_model::{GROWS_OPTION, Labels, View};
use weft_tasks::decode::decode;
use weft_tasks::network::{DockerSettings, ENCRYPTED, FAST_PATH, MULTICAST};
use weft_tasks::short_line;

const MTU: &str = "com.docker.network.driver.mtu";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Kind {
    driver: String,
    scope: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Body {
    name: String,
    driver: Option<String>,
    #[serde(rename = "Scope")]
    _scope: String,
    #[serde(rename = "CheckDuplicate")]
    _check_duplicate: bool,
    internal: bool,
    attachable: bool,
    ingress: bool,
    enable_ipv4: Option<bool>,
    enable_ipv6: bool,
    #[serde(rename = "IPAM")]
    ipam: Ipam,
    config_from: Labels,
    options: Labels,
    labels: Labels,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Ipam {
    driver: String,
    config: Vec<Pool>,
    options: Labels,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Pool {
    subnet: Option<IpNet>,
    #[serde(rename = "IPRange")]
    range: Option<IpNet>,
    gateway: Option<IpAddr>,
    auxiliary_addresses: BTreeMap<String, IpAddr>,
}

/// Whether a request concerns the cluster rather than this host's engine.
pub(super) fn is_for_cluster(body: &[u8]) -> bool {
    decode(body).is_ok_and(|(Kind { driver, scope }, _)| driver == "overlay" || scope == "swarm")
}

fn unknown_option(field: &str) -> String {
    short_line(&format!(
        "{field} is ignored: weft does not know this option"
    ))
}

fn switch(field: &str, key: &str, value: &str) -> Result<bool, String> {
    let refusal = |_| format!("{field}: {key}={value} is invalid; use true or false");
    value.parse().map_err(refusal)
}

/// Returns the request, and warnings about ignored fields.
pub(super) fn parse(
    view: &View,
    body: &[u8],
) -> Result<(NetworkCreateRequest, Vec<String>), String> {
    let (body, mut warnings): (Body, _) = decode(body)?;
    if !matches!(body.ipam.driver.as_str(), "" | "default") {
        return Err(format!(
            "IPAM.Driver: `{}` is not supported; use default",
            body.ipam.driver
        ));
    }
    if body.config_from.values().any(|network| !network.is_empty()) {
        return Err("ConfigFrom: not supported; pass subnet and parent directly, or use 'weft network create'".to_owned());
    }
    let mut grows = None;
    for (key, value) in &body.ipam.options {
        if key == GROWS_OPTION {
            grows = Some(switch("IPAM.Options", key, value)?);
        } else {
            warnings.push(unknown_option(&format!("IPAM.Options.{key}")));
        }
    }
    let pools = &body.ipam.config;
    let mut request = NetworkCreateRequest {
        name: body.name,
        driver: body.driver,
        subnets: pools
            .iter()
            .filter_map(|pool| Some(pool.subnet?.trunc()))
            .collect(),
        gateways: pools.iter().filter_map(|pool| pool.gateway).collect(),
        ip_ranges: pools.iter().filter_map(|pool| pool.range).collect(),
        aux_addresses: pools
            .iter()
            .flat_map(|pool| pool.auxiliary_addresses.clone())
            .collect(),
        ipv6: body.enable_ipv6 && body.enable_ipv4 != Some(false),
        labels: body.labels,
        grows,
        ingress: body.ingress,
        ..NetworkCreateRequest::default()
    };
    if body.enable_ipv4 == Some(false) && request.subnets.is_empty() {
        return Err(
            "EnableIPv4: a network without IPv4 needs a subnet; add one of IPv6".to_owned(),
        );
    }
    request.settings.internal = body.internal;
    apply_options(&body.options, &mut request, &mut warnings)?;
    let settings = DockerSettings {
        attachable: body.attachable,
        options: body.options,
        is_applied: view.has(Feature::ConfinedWorkers),
    };
    request.settings.attachable = settings.attachable || !settings.is_applied;
    request.labels.extend([settings.label()]);
    Ok((request, warnings))
}

fn apply_options(
    options: &Labels,
    request: &mut NetworkCreateRequest,
    warnings: &mut Vec<String>,
) -> Result<(), String> {
    for (key, value) in options {
        match key.as_str() {
            // As in Swarm, any value encrypts.
            ENCRYPTED => request.settings.encrypted = true,
            MTU => {
                request.mtu = Some(
                    value
                        .parse()
                        .map_err(|_| format!("Options: {MTU}={value} is invalid; use a number"))?,
                )
            }
            FAST_PATH => {
                let refusal = |remedy| format!("Options: {key}={value} is invalid; {remedy}");
                request.settings.fast_path_mode = Some(value.parse().map_err(refusal)?);
            }
            MULTICAST => request.settings.multicast = switch("Options", key, value)?,
            "parent" => _ = request.options.insert(key.clone(), value.clone()),
            "macvlan_mode" | "ipvlan_mode" => {
                _ = request.options.insert("mode".to_owned(), value.clone())
            }
            _ => warnings.push(unknown_option(&format!("Options.{key}"))),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
