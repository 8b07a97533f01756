//! Converts network requests of the API into commands.

use std::fmt::Display;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::types::{ApiError, NetworkCreateRequest, NetworkUpdateRequest};
use weft_model::command::{NetworkChange, NetworkSpec, SubnetSpec};
use weft_model::{Driver, FastPathMode, NetworkId, Vni};

/// Converts a request to create a network.
pub(super) fn spec(id: NetworkId, request: NetworkCreateRequest) -> Result<NetworkSpec, ApiError> {
    let name = request.driver.as_deref().unwrap_or("overlay");
    Driver::check_name(name).map_err(|why| {
        let name = name.escape_debug();
        ApiError::invalid(format!("driver `{name}`: {why}"))
    })?;
    let driver = Driver::new(name, &request.options).map_err(ApiError::invalid)?;
    let vni = match request.vni {
        None => None,
        Some(number) => Some(Vni::new(number).ok_or_else(|| {
            ApiError::invalid(format!(
                "VNI {number} is out of range; use 1 to {}",
                Vni::MAX
            ))
        })?),
    };
    let mode = FastPathMode::of_fields(request.fast_path, request.settings.fast_path_mode);
    let usual = driver.has_tunnels().then_some(FastPathMode::Auto);
    let mode = mode.map_err(ApiError::invalid)?.or(usual);
    Ok(NetworkSpec {
        id,
        name: request.name,
        driver,
        subnets: subnets(&request.subnets, &request.gateways, &request.ip_ranges)?,
        ipv6: request.ipv6,
        aux_addresses: request.aux_addresses,
        vni,
        routes: request.routes.into_iter().map(Into::into).collect(),
        mtu: request.mtu,
        settings: request
            .settings
            .with_fast_mode(mode.unwrap_or(FastPathMode::Off)),
        allow_overlap: request.allow_overlap,
        labels: request.labels,
        ingress: request.ingress,
        grows: request.grows,
    })
}

/// Converts a request to change a network.
pub(super) fn change(request: NetworkUpdateRequest) -> Result<NetworkChange, ApiError> {
    let mut settings = request.settings;
    let mode = FastPathMode::of_fields(settings.fast_path, settings.fast_path_mode);
    let fields = mode.map_err(ApiError::invalid)?.map(FastPathMode::fields);
    (settings.fast_path, settings.fast_path_mode) = fields.unwrap_or_default();
    Ok(NetworkChange {
        settings,
        routes_add: request.routes_add.into_iter().map(Into::into).collect(),
        routes_remove: request.routes_rm,
        mtu: request.mtu.map(|mtu| Some(mtu).filter(|mtu| *mtu > 0)),
        subnets_add: subnets(&request.subnets_add, &request.gateways, &request.ip_ranges)?,
        aux_addresses: request.aux_addresses,
        labels_add: request.labels_add,
        labels_remove: request.labels_rm,
    })
}

/// Assigns each gateway and range to the subnet that contains it.
fn subnets(
    cidrs: &[IpNet],
    gateways: &[IpAddr],
    ranges: &[IpNet],
) -> Result<Vec<SubnetSpec>, ApiError> {
    let subnet = |cidr: &IpNet| SubnetSpec {
        cidr: *cidr,
        gateway: None,
        range: None,
    };
    let mut subnets: Vec<SubnetSpec> = cidrs.iter().map(subnet).collect();
    for gateway in gateways {
        let subnet = of_subnet(&mut subnets, "gateway", IpNet::from(*gateway))?;
        if let Some(other) = subnet.gateway.replace(*gateway) {
            return Err(duplicate_range("gateway", gateway, subnet.cidr, other));
        }
    }
    for range in ranges {
        let subnet = of_subnet(&mut subnets, "IP range", *range)?;
        if let Some(other) = subnet.range.replace(*range) {
            return Err(duplicate_range("IP range", range, subnet.cidr, other));
        }
    }
    Ok(subnets)
}

/// Finds the subnet that contains `part`.
fn of_subnet<'a>(
    subnets: &'a mut [SubnetSpec],
    what: &str,
    part: IpNet,
) -> Result<&'a mut SubnetSpec, ApiError> {
    let given: Vec<String> = subnets.iter().map(|spec| spec.cidr.to_string()).collect();
    let found = subnets.iter_mut().find(|spec| spec.cidr.contains(&part));
    found.ok_or_else(|| {
        let part = match part.prefix_len() == part.max_prefix_len() {
            true => part.addr().to_string(),
            false => part.to_string(),
        };
        ApiError::invalid(match given.is_empty() {
            true => format!("{what} {part} needs a subnet that contains it"),
            false => format!(
                "{what} {part} is outside the given subnets; use one inside {}",
                given.join(" or ")
            ),
        })
    })
}

fn duplicate_range(what: &str, second: impl Display, cidr: IpNet, first: impl Display) -> ApiError {
    ApiError::invalid(format!(
        "{what} {second} conflicts with {first}; give only one for subnet {cidr}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateways_and_ranges_match_their_subnets() {
        let nets =
            |list: &[&str]| -> Vec<IpNet> { list.iter().map(|n| n.parse().unwrap()).collect() };
        let given = nets(&["10.1.0.0/24", "fd00:1::/64"]);
        let of = |gateways: &[&str], ranges: &[&str]| {
            let gateways: Vec<IpAddr> = gateways.iter().map(|g| g.parse().unwrap()).collect();
            subnets(&given, &gateways, &nets(ranges)).map_err(|error| error.message)
        };
        let found = of(&["fd00:1::9", "10.1.0.9"], &["10.1.0.0/25"]).unwrap();
        assert_eq!(found[0].gateway, Some([10, 1, 0, 9].into()));
        assert_eq!(found[0].range, Some("10.1.0.0/25".parse().unwrap()));
        assert_eq!((found[1].gateway.is_some(), found[1].range), (true, None));
        assert_eq!(
            of(&["10.2.0.1"], &[]).unwrap_err(),
            "gateway 10.2.0.1 is outside the given subnets; use one inside 10.1.0.0/24 or fd00:1::/64"
        );
        assert_eq!(
            of(&[], &["10.1.0.0/25", "10.1.0.128/25"]).unwrap_err(),
            "IP range 10.1.0.128/25 conflicts with 10.1.0.0/25; give only one for subnet 10.1.0.0/24"
        );
        let none = subnets(&[], &[[10, 1, 0, 1].into()], &[]).unwrap_err();
        assert_eq!(
            none.message,
            "gateway 10.1.0.1 needs a subnet that contains it"
        );
    }
}
