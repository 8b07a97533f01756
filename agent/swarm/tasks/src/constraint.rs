//! Placement constraints, and the properties of nodes that they test.

use std::borrow::Cow;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_model::workload::EngineInfo;
use weft_model::{Labels, Node};

/// A property of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Property {
    Id,
    Hostname,
    Ip,
    Role,
    Os,
    Architecture,
    NodeLabel(String),
    EngineLabel(String),
}

/// `PROPERTY==VALUE` or `PROPERTY!=VALUE`.
#[derive(Clone, Debug)]
pub(crate) struct Constraint {
    pub(crate) text: String,
    property: Property,
    is_equal: bool,
    value: String,
}

impl Property {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let lower = text.to_ascii_lowercase();
        let key = |prefix: &str| {
            (lower.starts_with(prefix) && text.len() > prefix.len())
                .then(|| text[prefix.len()..].to_owned())
        };
        let property = match lower.as_str() {
            "node.id" => Some(Self::Id),
            "node.hostname" => Some(Self::Hostname),
            "node.ip" => Some(Self::Ip),
            "node.role" => Some(Self::Role),
            "node.platform.os" => Some(Self::Os),
            "node.platform.arch" => Some(Self::Architecture),
            _ => key("node.labels.")
                .map(Self::NodeLabel)
                .or_else(|| key("engine.labels.").map(Self::EngineLabel)),
        };
        property.ok_or_else(|| format!(
            "`{text}` is no property of a node; use node.id, node.hostname, node.ip, node.role, \
             node.platform.os, node.platform.arch, node.labels.KEY or engine.labels.KEY"
        ))
    }

    /// A missing label is empty.
    pub(crate) fn of<'a>(&self, node: &'a Node, engine: &'a EngineInfo) -> Cow<'a, str> {
        let label = |labels: &'a Labels, key| labels.get(key).map_or("", String::as_str).into();
        match self {
            Self::Id => node.id.to_string().into(),
            Self::Hostname => node.name.as_str().into(),
            Self::Ip => node.addr.ip().to_string().into(),
            Self::Role => node.role.to_string().into(),
            Self::Os => "linux".into(),
            Self::Architecture => engine.architecture.as_str().into(),
            Self::NodeLabel(key) => label(&node.labels, key),
            Self::EngineLabel(key) => label(&engine.labels, key),
        }
    }
}

impl Constraint {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let parts = text.split_once("==").or_else(|| text.split_once("!="));
        let (property, value) = parts
            .filter(|(_, value)| !value.trim().is_empty() && !value.starts_with('='))
            .ok_or_else(|| {
                format!("`{text}` is no constraint; write PROPERTY==VALUE or PROPERTY!=VALUE")
            })?;
        let (property, value) = (
            Property::parse(property.trim())?,
            value.trim().to_lowercase(),
        );
        if property == Property::Ip && prefix(&value).is_none() {
            return Err(format!(
                "`{text}` needs an address or a prefix, such as 10.0.0.0/24"
            ));
        }
        Ok(Self {
            text: text.to_owned(),
            property,
            is_equal: text.contains("=="),
            value,
        })
    }

    pub(crate) fn holds(&self, node: &Node, engine: &EngineInfo) -> bool {
        let is_equal = match &self.property {
            Property::Ip => {
                prefix(&self.value).is_some_and(|prefix| prefix.contains(&node.addr.ip()))
            }
            Property::Architecture => {
                architecture(&self.value) == architecture(&engine.architecture)
            }
            property => property.of(node, engine).to_lowercase() == self.value,
        };
        is_equal == self.is_equal
    }
}

fn prefix(text: &str) -> Option<IpNet> {
    text.parse()
        .ok()
        .or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}

/// Converts the kernel's name of an architecture to that of images.
pub(crate) fn architecture(name: &str) -> &str {
    match name {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "armv6l" | "armv7l" => "arm",
        "i686" => "386",
        other => other,
    }
}
