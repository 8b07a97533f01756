//! Labels that make a policy, and labels that describe a container to selectors.
//!
//! Docker's labels may be large and may contain passwords, and every node receives the cluster's rows. A row therefore
//! has only a digest of them: one short hash for each key, and one for each key with its value.

use weft_model::{
    COMPOSE_PROJECT, LABEL_DIGEST, LABEL_STACK, Labels, POLICY_LABELS, PolicyRules, Protocol,
};
use weft_netns::fnv1a_64;

/// Labels in a digest, which then has 5 kB.
pub const DIGEST_LABELS: usize = 192;

/// Ports in [`LABEL_DOCKER_PORTS`]. On further ones, the clients of Docker's proxy count as `hosts`.
const DOCKER_PORTS_MAX: usize = 128;
/// Word of a digest that lacks some labels.
pub(crate) const TRUNCATED: &str = "truncated";
/// Word of a digest whose container may still get further names.
pub(crate) const STARTING: &str = "starting";

/// Label of an endpoint: the container's ports that Docker publishes, such as `80/tcp 53/udp`.
pub const LABEL_DOCKER_PORTS: &str = "weft.docker-ports";

/// Returns the value of [`LABEL_DIGEST`] for these labels.
pub fn digest<'a>(labels: impl IntoIterator<Item = (&'a String, &'a String)>) -> String {
    let mut labels = Vec::from_iter(labels);
    labels.sort_by_key(|(key, _)| ![LABEL_STACK, COMPOSE_PROJECT].contains(&key.as_str()));
    let kept = labels.iter().take(DIGEST_LABELS);
    let hashes =
        kept.flat_map(|(key, value)| [None, Some(value.as_str())].map(|it| label_hash(key, it)));
    let truncated = (labels.len() > DIGEST_LABELS).then(|| TRUNCATED.to_owned());
    Vec::from_iter(hashes.chain(truncated)).join(" ")
}

/// Marks a digest as that of a container whose aliases are not known yet.
pub fn starting(digest: &str) -> String {
    format!("{digest} {STARTING}")
}

/// Returns the value of [`LABEL_DOCKER_PORTS`] for ports such as `80/tcp`; `None` without any.
pub fn docker_ports_label<'a>(ports: impl Iterator<Item = &'a str>) -> Option<String> {
    let ports = Vec::from_iter(ports.take(DOCKER_PORTS_MAX));
    (!ports.is_empty()).then(|| ports.join(" "))
}

/// Returns the ports in an endpoint's [`LABEL_DOCKER_PORTS`].
pub fn ports_of_docker(labels: &Labels) -> impl Iterator<Item = (Protocol, u16)> {
    let words = labels.get(LABEL_DOCKER_PORTS).into_iter();
    words.flat_map(|all| all.split(' ')).filter_map(|word| {
        let (number, protocol) = match word.split_once('/')? {
            (number, "tcp") => (number, Protocol::Tcp),
            (number, "udp") => (number, Protocol::Udp),
            _ => return None,
        };
        Some((protocol, number.parse().ok()?))
    })
}

pub(crate) fn label_hash(key: &str, value: Option<&str>) -> String {
    let text = value.map_or_else(|| key.to_owned(), |value| format!("{key}={value}"));
    format!("{:012x}", fnv1a_64(text.as_bytes()) & 0xffff_ffff_ffff)
}

/// Whether a key is one of [`POLICY_LABELS`], or probably a misspelt one.
pub fn is_policy_key(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    ["weft.allow", "weft.deny", "weft.polic"]
        .iter()
        .any(|start| key.starts_with(start))
}

/// Returns the labels of a workload's service that describe it to selectors.
pub fn descriptions(labels: &Labels) -> Labels {
    let stack = labels.get_key_value(LABEL_STACK);
    let stack = stack.filter(|(_, name)| weft_model::name::is_name(name));
    let stack = stack.map(|(key, name)| (key.clone(), name.clone()));
    let digest = (LABEL_DIGEST.to_owned(), digest(labels));
    stack.into_iter().chain([digest]).collect()
}

/// Returns the [`POLICY_LABELS`] among a service's labels, each on one line. It does not parse their lists.
pub(crate) fn policy_labels(labels: &Labels) -> Result<Labels, String> {
    let mut found = Labels::new();
    for (key, value) in labels.iter().filter(|(key, _)| is_policy_key(key)) {
        if !POLICY_LABELS.contains(&key.as_str()) {
            return Err(format!(
                "label {} is unknown; use {}",
                key.escape_debug(),
                POLICY_LABELS.join(", ")
            ));
        }
        if value.trim().is_empty() {
            return Err(format!(
                "label {key} is empty; give it a value such as none, or remove it"
            ));
        }
        found.insert(
            key.clone(),
            Vec::from_iter(value.split_whitespace()).join(" "),
        );
    }
    let [.., mode] = POLICY_LABELS;
    if let Some(value) = found
        .get(mode)
        .filter(|it| !["audit", "enforce"].contains(&it.as_str()))
    {
        return Err(format!(
            "label {mode}={} is invalid; use audit or enforce",
            value.escape_debug()
        ));
    }
    Ok(found)
}

/// Returns the policy that the labels of a service make, if they have a list.
pub(crate) fn rules(service: &str, labels: &Labels) -> Option<PolicyRules> {
    let words = |key: &str| -> Vec<String> {
        let words = labels
            .get(key)
            .into_iter()
            .flat_map(|it| it.split_whitespace());
        words.map(str::to_owned).collect()
    };
    let [allow_from, allow_to, deny_from, deny_to, mode] = POLICY_LABELS.map(words);
    let has_list = [&allow_from, &allow_to, &deny_from, &deny_to]
        .iter()
        .any(|list| !list.is_empty());
    has_list.then(|| PolicyRules {
        selectors: vec![format!("service={service}")],
        allow_from,
        allow_to,
        deny_from,
        deny_to,
        audit: mode == ["audit"],
    })
}
