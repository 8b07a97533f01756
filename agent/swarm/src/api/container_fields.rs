//! The fields of containers that differ between clients and the engine: networks, addresses and Docker's socket.
#![deny(clippy::disallowed_methods, reason = "a pure conversion")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use weft_docker::{OPTION_IP, OPTION_IP6};
use weft_model::Network;
use weft_tasks::container::{USUAL_SOCKET, is_engine_socket};

use super::fields::Fields;
use super::identity::name_of;

/// Label of a container: the path by which its creator has named Docker's socket. Clients do not see it.
const BOUND_AS: &str = "weft.docker-socket";
/// Fields of `IPAMConfig`, and their driver options. The engine refuses the fields, because copies have no subnet.
const ADDRESSES: [(&str, &str); 2] = [("IPv4Address", OPTION_IP), ("IPv6Address", OPTION_IP6)];

/// Settings of a container's endpoints, by the name of their network.
type Endpoints = BTreeMap<String, Option<Fields>>;

/// Returns the names and IDs of networks in a request for a container.
pub(super) fn wanted_networks(request: &Fields) -> BTreeSet<String> {
    let endpoints: Option<Endpoints> = request.child("NetworkingConfig").get("EndpointsConfig");
    let mode = request.child("HostConfig").text("NetworkMode");
    let others = endpoints.into_iter().flat_map(Endpoints::into_keys);
    others.chain([mode]).collect()
}

/// Makes a request for a container use copies, which are given by the words of [`wanted_networks`].
pub(super) fn use_copies(request: &mut Fields, copies: &BTreeMap<String, String>) {
    if let Some(copy) = copies.get(&request.child("HostConfig").text("NetworkMode")) {
        request.edit_child("HostConfig", |host| host.set("NetworkMode", copy));
    }
    request.edit("NetworkingConfig", |networking: &mut Fields| {
        networking.edit("EndpointsConfig", |endpoints: &mut Endpoints| {
            let moved = Vec::from_iter(endpoints.extract_if(.., |key, _| copies.contains_key(key)));
            for (wanted, mut endpoint) in moved {
                endpoint.iter_mut().for_each(endpoint_for_copy);
                endpoints.insert(copies[&wanted].clone(), endpoint);
            }
        });
    });
}

/// Makes the settings of an endpoint fit a copy.
pub(super) fn endpoint_for_copy(endpoint: &mut Fields) {
    // Tools that recreate a container send it back, and the engine prefers it to the name.
    endpoint.remove("NetworkID");
    for (field, option) in ADDRESSES {
        let address = endpoint.child("IPAMConfig").text(field);
        if !address.is_empty() {
            endpoint.edit_child("IPAMConfig", |ipam| ipam.remove(field));
            endpoint.edit_child("DriverOpts", |options| options.set(option, &address));
        }
    }
}

/// Replaces the engine's socket in a request for a container. Returns whether it binds one.
pub(super) fn bind_socket(request: &mut Fields, engine: &Path, own: &Path) -> bool {
    let mut named = None;
    request.edit("HostConfig", |host| {
        edit_sources(host, &mut |source| {
            if is_engine_socket(source, engine) {
                named = Some(std::mem::replace(source, own.display().to_string()));
            }
        });
    });
    if let Some(named) = &named {
        request.edit_child("Labels", |labels| labels.set(BOUND_AS, named));
    }
    named.is_some()
}

/// Calls `change` with the source of each of the `Binds` and `Mounts`.
fn edit_sources(fields: &mut Fields, change: &mut impl FnMut(&mut String)) {
    fields.edit("Binds", |binds: &mut Vec<String>| {
        for bind in binds {
            if let Some(end) = bind.find(':') {
                let rest = bind.split_off(end);
                change(bind);
                bind.push_str(&rest);
            }
        }
    });
    fields.edit("Mounts", |mounts: &mut Vec<Fields>| {
        for mount in mounts {
            mount.edit("Source", &mut *change);
        }
    });
}

/// Shows the mounts of a listed or inspected container as they were requested. Tools compare them with their own.
pub(super) fn show_socket(container: &mut Fields, own: &Path) {
    let mut named = None;
    let mut take_label = |labels: &mut Fields| {
        named = labels.get::<String>(BOUND_AS);
        labels.remove(BOUND_AS);
    };
    container.edit("Labels", &mut take_label);
    container.edit("Config", |config: &mut Fields| {
        config.edit("Labels", take_label)
    });
    let mut restore = |source: &mut String| {
        if Path::new(source) == own {
            *source = named.as_deref().unwrap_or(USUAL_SOCKET).to_owned();
        }
    };
    edit_sources(container, &mut restore);
    container.edit("HostConfig", |host| edit_sources(host, &mut restore));
}

/// Returns name and ID of each network of a listed or inspected container.
pub(super) fn connections(container: &Fields) -> Vec<(String, String)> {
    let endpoints: Option<Endpoints> = container.child("NetworkSettings").get("Networks");
    let ids = endpoints.into_iter().flatten();
    ids.map(|(name, endpoint)| (name, endpoint.unwrap_or_default().text("NetworkID")))
        .collect()
}

/// Shows a container on the cluster's networks, which are given by the names of their copies.
pub(super) fn show_networks(container: &mut Fields, networks: &BTreeMap<String, Arc<Network>>) {
    if let Some(row) = networks.get(&container.child("HostConfig").text("NetworkMode")) {
        container.edit_child("HostConfig", |host| host.set("NetworkMode", &name_of(row)));
    }
    container.edit("NetworkSettings", |settings: &mut Fields| {
        settings.edit("Networks", |endpoints: &mut Endpoints| {
            for (copy, row) in networks {
                let mut endpoint = endpoints.remove(copy).flatten().unwrap_or_default();
                show_endpoint(&mut endpoint, row);
                // The container may also be on a local network with the same name.
                let is_taken = endpoints.contains_key(name_of(row));
                let name = if is_taken { copy } else { name_of(row) };
                endpoints.insert(name.to_owned(), Some(endpoint));
            }
        });
    });
}

fn show_endpoint(endpoint: &mut Fields, row: &Network) {
    if !endpoint.text("NetworkID").is_empty() {
        endpoint.set("NetworkID", &row.id.to_string());
    }
    for (field, option) in ADDRESSES {
        if let Some(address) = endpoint.child("DriverOpts").get::<String>(option) {
            endpoint.edit_child("IPAMConfig", |ipam| ipam.set(field, &address));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use weft_docker::task_network_name;

    use super::*;

    fn changed(value: Value, change: impl FnOnce(&mut Fields)) -> Value {
        let mut fields = serde_json::from_str(&value.to_string()).unwrap();
        change(&mut fields);
        serde_json::from_slice(&fields.encode()).unwrap()
    }

    #[test]
    fn request_gets_copies_and_driver_options() {
        let fixed = json!({"IPv4Address": "10.0.0.9", "IPv6Address": "", "LinkLocalIPs": ["a"]});
        let request = json!({
            "hostconfig": {"networkmode": "id"},
            "NetworkingConfig": {"EndpointsConfig": {
                "id": {"NetworkID": "id", "IPAMConfig": fixed, "DriverOpts": null},
                "bare": null,
                "local": {"IPAMConfig": fixed},
            }},
        });
        let sent = changed(request, |request| {
            assert_eq!(
                Vec::from_iter(wanted_networks(request)),
                ["bare", "id", "local"]
            );
            let copies = [("id", "app"), ("bare", "copy")];
            use_copies(request, &copies.map(|(a, b)| (a.into(), b.into())).into());
        });
        let wanted = json!({
            "hostconfig": {"networkmode": "app"},
            "NetworkingConfig": {"EndpointsConfig": {
                "app": {"IPAMConfig": {"IPv6Address": "", "LinkLocalIPs": ["a"]}, "DriverOpts": {"weft.ip": "10.0.0.9"}},
                "copy": null,
                "local": {"IPAMConfig": fixed},
            }},
        });
        assert_eq!(sent, wanted);
    }

    #[test]
    fn answer_has_the_clusters_name_and_id() {
        let row = Arc::new(weft_model::samples::network(1));
        let (copy, id) = (task_network_name(row.id), row.id.to_string());
        let options = json!({"weft.ip6": "fd00::9"});
        let container = |endpoints| json!({"HostConfig": {"NetworkMode": copy}, "NetworkSettings": {"Networks": endpoints}});
        let show =
            |fields: &mut Fields| show_networks(fields, &[(copy.clone(), row.clone())].into());
        let shown = changed(
            container(json!({&copy: {"NetworkID": "e", "DriverOpts": options}})),
            show,
        );
        let endpoint = json!({"NetworkID": id, "DriverOpts": options, "IPAMConfig": {"IPv6Address": "fd00::9"}});
        assert_eq!(shown["HostConfig"]["NetworkMode"], "n1");
        assert_eq!(
            shown["NetworkSettings"]["Networks"],
            json!({"n1": endpoint})
        );

        let both = json!({&copy: {"NetworkID": ""}, "n1": {"NetworkID": "local"}});
        assert_eq!(
            changed(container(both.clone()), show)["NetworkSettings"]["Networks"],
            both
        );
    }

    #[test]
    fn socket_is_replaced_and_shown_as_requested() {
        let (engine, own) = (Path::new("/engine"), Path::new("/own"));
        let host = |socket: &str| {
            json!({
                "Binds": [format!("{socket}:/s:ro"), "/run/docker.sock.d:/d", "/run/docker.sock"],
                "Mounts": [{"Type": "bind", "Source": socket}, {"Type": "tmpfs"}],
            })
        };
        for socket in ["/run/docker.sock", "//var/run/docker.sock", "/engine"] {
            let request = json!({"HostConfig": host(socket), "Labels": {}});
            let sent = changed(request.clone(), |it| assert!(bind_socket(it, engine, own)));
            assert_eq!(sent["HostConfig"], host("/own"));
            assert_eq!(changed(sent, |it| show_socket(it, own)), request);
        }
        let other = json!({"HostConfig": host("/other")});
        assert_eq!(
            changed(other.clone(), |it| assert!(!bind_socket(it, engine, own))),
            other
        );
    }
}
