use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{Availability, Role};

/// Changes a node. Omitted fields keep their value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NodeUpdateRequest {
    /// Whether its endpoints are included in load balancing, DNS and ingress. They continue to run in any
    /// case.
    pub availability: Option<Availability>,
    /// New role; cannot be combined with other changes. The response follows when the managers have applied
    /// the role, or after 15 seconds: a new manager votes only after it has caught up.
    pub role: Option<Role>,
    /// Address at which other nodes connect to it. For the responding node: an address, interface or name of
    /// the host. For another node: an address or name, with or without a port, at which it must respond.
    pub advertise_addr: Option<String>,
    /// Labels to set.
    pub labels_add: BTreeMap<String, String>,
    /// Labels to remove, before any is set.
    pub labels_rm: Vec<String>,
}

/// Options for removing a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct NodeRemoveQuery {
    /// Remove the node even if it is up; it is disconnected.
    pub force: bool,
}
