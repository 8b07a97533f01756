use std::collections::BTreeMap;

use super::SegmentDevice;
use crate::spec::LocalEndpoint;

/// Desired state of all segments with endpoints on this node, by network id. Complete: kernel objects with
/// our mark that are missing here are removed.
pub type SegmentsSpec = BTreeMap<String, SegmentSpec>;

/// Desired state of one segment on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentSpec {
    /// Name of the host's interface on the segment.
    pub parent: String,
    /// VLAN id of the network (IEEE 802.1Q), 1 to 4094; `None` for untagged traffic.
    pub vlan: Option<u16>,
    /// Device kind of the endpoints' interfaces.
    pub device: SegmentDevice,
    /// MTU of the endpoints in bytes, limited by the parent's.
    pub mtu: u32,
    /// Endpoints on this node, by endpoint id. Their MAC address only matters if the device [has its
    /// own](SegmentDevice::has_mac).
    pub locals: BTreeMap<String, LocalEndpoint>,
}
