//! `/swarm`: the cluster's settings, tokens and unlock key.

use axum::response::IntoResponse;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use pem::{EncodeConfig, LineEnding, Pem};
use serde_json::{Value, json};
use weft_api::types::KeyChange;
use weft_model::{Role, View, limits};
use weft_tasks::decode::is_zero;

use super::call::{Answer, Call, object, ok};
use super::cluster::{Cluster, stamp};

const NANOS: u64 = 1_000_000_000;
const AUTOLOCK: &str = "EncryptionConfig.AutoLockManagers";
const EXPIRY: &str = "CAConfig.NodeCertExpiry";
const ROTATE_CA: &str = "CAConfig.ForceRotate";
/// Fields of the spec, and the flags of `docker swarm` that set them.
const FLAGS: [(&str, &str); 8] = [
    (
        "Orchestration.TaskHistoryRetentionLimit",
        "--task-history-limit",
    ),
    ("Dispatcher.HeartbeatPeriod", "--dispatcher-heartbeat"),
    ("Raft.KeepOldSnapshots", "--max-snapshots"),
    ("Raft.SnapshotInterval", "--snapshot-interval"),
    ("CAConfig.ExternalCAs", "--external-ca"),
    ("CAConfig.SigningCACert", "--ca-cert"),
    ("CAConfig.SigningCAKey", "--ca-key"),
    (EXPIRY, "--cert-expiry"),
];

/// Settings that a spec requests.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Wishes {
    pub(super) autolock: Option<bool>,
    pub(super) cert_expiry_s: Option<u64>,
    rotates_ca: bool,
}

pub(super) async fn inspect(call: &Call, cluster: &Cluster) -> Answer {
    let (backend, mut swarm) = (&call.shared.backend, describe(&cluster.view));
    for (key, role) in [("Worker", Role::Worker), ("Manager", Role::Manager)] {
        swarm["JoinTokens"][key] = backend.token(role, false).await?.token.into();
    }
    ok(swarm)
}

pub(super) async fn unlock_key(call: &Call) -> Answer {
    let key = call.shared.backend.unlock_key(KeyChange::Keep).await?.key;
    ok(json!({"UnlockKey": key.unwrap_or_default()}))
}

pub(super) async fn update(call: &Call, cluster: &Cluster, body: &[u8]) -> Answer {
    call.version()?;
    let (backend, row) = (&call.shared.backend, cluster.view.cluster.as_ref());
    let wishes = Wishes::of(&parse(body)?)?;
    let expiry_s = row.map(|row| row.cert_expiry_s);
    if wishes
        .cert_expiry_s
        .is_some_and(|wanted| Some(wanted) != expiry_s)
    {
        return Err(refusal(EXPIRY, "only init sets it").into());
    }
    let was_locked = row.is_some_and(|row| row.autolock.is_some());
    let key = match (was_locked, wishes.autolock.unwrap_or(was_locked)) {
        (true, false) => KeyChange::Remove,
        (false, true) => KeyChange::Replace,
        (true, true) if call.flag("rotateManagerUnlockKey") => KeyChange::Replace,
        _ => KeyChange::Keep,
    };
    backend.unlock_key(key).await?;
    for (flag, role) in [
        ("rotateWorkerToken", Role::Worker),
        ("rotateManagerToken", Role::Manager),
    ] {
        backend.token(role, call.flag(flag)).await?;
    }
    backend.ca(wishes.rotates_ca).await?;
    Ok(().into_response())
}

fn parse(body: &[u8]) -> Result<Value, String> {
    if body.trim_ascii().is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_slice(body).map_err(|error| format!("invalid JSON: {error}"))
}

impl Wishes {
    /// Refuses each value that weft cannot set. Clients send back those that they have read.
    pub(super) fn of(wanted: &Value) -> Result<Self, String> {
        let (mut wishes, fixed) = (Self::default(), spec(0, false));
        let fixed = leaves("", &fixed);
        for (path, value) in leaves("", wanted) {
            let is = |field: &str| field.eq_ignore_ascii_case(&path);
            let invalid = |form| format!("Spec.{path}: {value} is invalid; use {form}");
            let own = fixed.iter().find(|(field, _)| is(field));
            if value.is_null() || value == "" {
                continue;
            } else if is(AUTOLOCK) {
                wishes.autolock = Some(value.as_bool().ok_or_else(|| invalid("true or false"))?);
            } else if is(EXPIRY) && !is_zero(value) {
                wishes.cert_expiry_s =
                    Some(value.as_u64().ok_or_else(|| invalid("nanoseconds"))? / NANOS);
            } else if is(ROTATE_CA) {
                wishes.rotates_ca = !is_zero(value);
            } else if own.map_or(!is_zero(value), |(_, own)| *own != value) {
                return Err(refusal(&path, "weft has no such setting"));
            }
        }
        Ok(wishes)
    }
}

/// Omits the value, which may be a key.
fn refusal(field: &str, why: &str) -> String {
    let flag = FLAGS
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(field));
    let flag = flag
        .map(|(_, flag)| format!(" ({flag})"))
        .unwrap_or_default();
    format!("Spec.{field}{flag}: {why}; omit it")
}

/// Returns the values that are no objects, with their paths.
fn leaves<'a>(path: &str, value: &'a Value) -> Vec<(String, &'a Value)> {
    let Some(fields) = value.as_object() else {
        return vec![(path.to_owned(), value)];
    };
    let dot = if path.is_empty() { "" } else { "." };
    let children = fields.iter();
    children
        .flat_map(|(key, child)| leaves(&format!("{path}{dot}{key}"), child))
        .collect()
}

/// Settings that weft does not have are 0.
fn spec(cert_expiry_s: u64, autolock: bool) -> Value {
    json!({
        "Name": "default",
        "Labels": {},
        "Orchestration": {"TaskHistoryRetentionLimit": limits::TASK_HISTORY},
        "Raft": {
            "SnapshotInterval": 0,
            "KeepOldSnapshots": 0,
            "LogEntriesForSlowFollowers": 0,
            "ElectionTick": 0,
            "HeartbeatTick": 0,
        },
        "Dispatcher": {"HeartbeatPeriod": 0},
        "CAConfig": {"NodeCertExpiry": cert_expiry_s.saturating_mul(NANOS)},
        "TaskDefaults": {},
        "EncryptionConfig": {"AutoLockManagers": autolock},
    })
}

/// Describes the cluster's certificate authority.
pub(super) fn tls_info(view: &View) -> Value {
    let der = view.cluster.as_ref().map_or(&[][..], |it| &it.ca_cert);
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(der) else {
        return json!({});
    };
    let lines = EncodeConfig::new().set_line_ending(LineEnding::LF);
    json!({
        "TrustRoot": pem::encode_config(&Pem::new("CERTIFICATE", der), lines),
        "CertIssuerSubject": BASE64_STANDARD.encode(certificate.subject().as_raw()),
        "CertIssuerPublicKey": BASE64_STANDARD.encode(certificate.public_key().raw),
    })
}

pub(super) fn describe(view: &View) -> Value {
    let Some(cluster) = &view.cluster else {
        return Value::Null;
    };
    let fields = json!({
        "Spec": spec(cluster.cert_expiry_s, cluster.autolock.is_some()),
        "TLSInfo": tls_info(view),
        "RootRotationInProgress": cluster.former_ca.is_some(),
        "DefaultAddrPool": cluster.pools,
        "SubnetSize": cluster.pool_mask_length,
        "DataPathPort": cluster.data_path_port,
    });
    object(cluster.id, stamp(view, 1, 0, 0), fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_spec_is_accepted() {
        let wanted = Wishes {
            autolock: Some(true),
            cert_expiry_s: Some(60),
            rotates_ca: false,
        };
        assert_eq!(Wishes::of(&spec(60, true)), Ok(wanted));
        for empty in [
            json!(null),
            json!({"Name": "", "Labels": null, "CAConfig": {"ExternalCAs": []}}),
        ] {
            assert_eq!(Wishes::of(&empty), Ok(Wishes::default()));
        }
    }

    #[test]
    fn other_settings_are_refused_by_name() {
        for (wanted, name) in [
            (
                json!({"orchestration": {"TaskHistoryRetentionLimit": 0}}),
                "--task-history-limit",
            ),
            (json!({"CAConfig": {"SigningCAKey": "hush"}}), "--ca-key"),
            (json!({"Labels": {"a": "b"}}), "Spec.Labels.a"),
            (
                json!({"EncryptionConfig": {"AutoLockManagers": 1}}),
                "true or false",
            ),
        ] {
            let error = Wishes::of(&wanted).unwrap_err();
            assert!(error.contains(name) && !error.contains("hush"), "{error}");
        }
    }
}
