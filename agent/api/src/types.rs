//! Data types of the local API and of `--format json`. Field names are stable, because programs rely on them.
//! The OpenAPI document is generated from these declarations.
//!
//! Objects are identified by their ids (16 characters of a-z and 2-7) and, for people, also by their names.
//! Requests with unknown fields are rejected, so that a misspelt option never goes unnoticed.

mod capture;
mod clear_ports;
mod diagnosis;
mod endpoint;
mod event;
mod finding;
pub(crate) mod flattened;
mod floating_ip;
mod flow;
mod health;
mod lost_change;
mod network;
mod node;
mod node_request;
mod policy;
mod port;
mod problem;
mod request;
#[doc(hidden)]
pub mod samples;
mod saved_state;
mod service;
mod service_request;
mod sites;
mod status;
pub(crate) mod text;
mod trace;
mod upkeep;
mod volume;
mod workload;

pub use capture::{CaptureItem, CaptureProtocol, CaptureRequest, CapturedPacket};
pub use diagnosis::{
    Diagnosis, Disk, EspReport, MissingRoute, PathFault, PathReport, RequestTests, SmallMtu,
    TestPackets, TunnelReport,
};
pub use endpoint::{Endpoint, EndpointState, Kind};
pub use event::{
    Event, EventAction, EventObject, EventType, EventsQuery, FieldChange, HistoryQuery,
};
pub use finding::{Examination, ExaminationQuery, Finding, Severity, Unexamined};
pub use floating_ip::{FloatingIp, FloatingIpCreateRequest, NodeSelection};
pub use flow::{Flow, FlowPeer, FlowReport, FlowsRequest, PeerKind};
pub use health::{HealthCheck, HealthUpdate, Probe};
pub use lost_change::{LostChange, SettleRequest, Settlement};
pub use network::{Network, Route, Subnet};
pub use node::{CurrentStatus, Listener, LostContact, Node, Warning, host_wide};
pub use node_request::{NodeRemoveQuery, NodeUpdateRequest};
pub use policy::{
    Denial, Policy, PolicyAnswer, PolicyCheck, PolicyCheckRequest, PolicyCreateRequest,
    PolicyOutcome, PolicyRemoveQuery, PolicyRules, PolicyUpdateRequest,
};
pub use port::{Port, PortKey};
pub use problem::Problem;
pub use request::{
    AttachRequest, DetachQuery, EndpointUpdateRequest, EndpointsQuery, InitRequest, JoinRequest,
    KeyChange, LeaveRequest, NetworkCreateRequest, NetworkUpdateRequest, RestoreQuery,
    RuntimeContainer, UnlockRequest, WaitRequest, has_label,
};
pub use saved_state::SavedState;
pub use service::{
    Affinity, BackendState, Service, ServiceEndpoint, ServiceNetwork, Totals, port_advice,
};
pub use service_request::{
    PublishRequest, ServiceAnswer, ServiceCreateRequest, ServiceUpdateRequest, ServicesQuery,
};
pub use sites::{
    ClusterEncryption, EncryptionRequest, Invitation, InvitationRequest, NodePath, PathRelay,
    PathTunnels, TestedPath, TunnelCondition,
};
pub use status::{
    Applied, Ca, CaHolder, Certificate, DataplaneStatus, DnsStatus, EncryptionStatus,
    FastPathStatus, Feature, Joined, Managers, Peer, ProtectedPeer, ProtectionState, Status, Token,
    UnlockKey,
};
pub use trace::{DropRule, Hop, ProbedPair, Trace, TraceOutcome, TraceRequest, TraceVerdict};
pub use upkeep::{
    ArchiveContents, DrainData, DrainFate, DrainReport, DrainTask, RebalanceRequest, Rebalanced,
    Replacement, Transfer, TransferCause, TransferId, TransferKind, TransferPhase, TransferRequest,
    TransferTask,
};
pub use volume::{Volume, VolumeAbandonRequest, VolumeAcceptRequest, VolumeState, VolumesQuery};
pub use weft_model::cause::{Advice, Cause};
pub use weft_model::error::{ApiError, ErrorCode};
pub use weft_model::fault::{Fault, Subject};
pub use weft_model::{
    Availability, EncryptionMode, EndpointMode, NodeStatus, Protocol, PublishMode, Role, Scheduler,
    SourceMode,
};
pub use workload::{PinnedImage, Task, TaskWarning, TasksStatus, Workload};

#[cfg(test)]
mod tests;
