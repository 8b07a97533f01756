//! `/secrets` and `/configs`.

use axum::response::IntoResponse;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hyper::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use weft_model::workload::{File, FileKind, FileSpec, Hidden, WorkloadCommand};
use weft_model::{FileId, Labels, limits};
use weft_tasks::decode::decode;
use weft_tasks::spec::Driver;
use weft_tasks::template::{Context, FileAccess};

use super::call::{Answer, Call, created, list_of, object, ok, without_nulls};
use super::cluster::Cluster;
use crate::shared::random;

/// Longest name.
const NAME_BYTES: usize = 255;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Body {
    name: String,
    labels: Labels,
    data: Option<String>,
    driver: Driver,
    templating: Driver,
}

pub(super) fn list(call: &Call, cluster: &Cluster, kind: FileKind) -> Answer {
    let filters = call.filters(&["id", "name", "names", "label"])?;
    let files = cluster.workloads.files.values().filter(|file| {
        file.spec.kind == kind
            && filters.prefix("id", &file.id.to_string())
            && filters.prefix("name", &file.spec.name)
            && filters.exact("names", &file.spec.name)
            && filters.labels("label", &file.spec.labels)
    });
    list_of(files.map(|file| describe(cluster, file)))
}

pub(super) fn inspect(cluster: &Cluster, file: &File) -> Answer {
    ok(describe(cluster, file))
}

pub(super) async fn create(call: &Call, kind: FileKind, body: &[u8]) -> Answer {
    let ((spec, data), id) = (parse(kind, body)?, FileId::new(random()?));
    if data.is_none() {
        return Err(format!("Data: the {kind} is empty; give it at least one byte").into());
    }
    call.shared
        .backend
        .submit(WorkloadCommand::PutFile {
            id,
            base: None,
            spec,
            data,
        })
        .await?;
    created(json!({"ID": id.to_string()}))
}

pub(super) async fn update(call: &Call, cluster: &Cluster, file: &File, body: &[u8]) -> Answer {
    let (kind, (spec, data)) = (file.spec.kind, parse(file.spec.kind, body)?);
    for (field, is_changed) in [
        ("Name", spec.name != file.spec.name),
        ("Templating", spec.is_template != file.spec.is_template),
    ] {
        if is_changed {
            return Err(format!("{field}: it cannot be changed; create another {kind}").into());
        }
    }
    // Each deployment of a stack sends all data again. That matters only after a rollback.
    let all = &cluster.workloads;
    let is_changed = data.as_ref() != all.contents.get(&(file.id, file.content));
    let has_lagging_user = all.lagging(file.id).next().is_some();
    let data = if is_changed || has_lagging_user {
        data
    } else {
        None
    };
    let command = WorkloadCommand::PutFile {
        id: file.id,
        base: Some(call.version()?),
        spec,
        data,
    };
    call.shared.activity.note_file(file.id);
    call.shared.backend.submit(command).await?;
    Ok(().into_response())
}

pub(super) async fn remove(call: &Call, file: &File) -> Answer {
    call.shared
        .backend
        .submit(WorkloadCommand::RemoveFile(file.id))
        .await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn parse(kind: FileKind, body: &[u8]) -> Result<(FileSpec, Option<Hidden>), String> {
    let (
        Body {
            name,
            labels,
            data,
            driver,
            templating,
        },
        _,
    ) = decode(body)?;
    let is_plain = |c: char| c.is_ascii_alphanumeric();
    if name.len() > NAME_BYTES
        || !name.starts_with(is_plain)
        || !name.ends_with(is_plain)
        || !name.chars().all(|c| is_plain(c) || "-_.".contains(c))
    {
        return Err(format!(
            "Name: `{name}` is invalid; use 1 to {NAME_BYTES} letters and digits, with - _ or . between them"
        ));
    }
    if !driver.name.is_empty() {
        return Err(format!(
            "Driver: `{}` is not supported; pass the {kind} as Data",
            driver.name
        ));
    }
    let is_template = match templating.name.as_str() {
        "" => false,
        "golang" => true,
        other => return Err(format!("Templating: `{other}` is unknown; use golang")),
    };
    let data = data
        .map(|text| BASE64_STANDARD.decode(text))
        .transpose()
        .map_err(|_| "Data: it is invalid; use base64")?;
    let limit = if kind == FileKind::Secret {
        limits::SECRET_BYTES
    } else {
        limits::CONFIG_BYTES
    };
    if let Some(data) = &data {
        if data.len() > limit {
            return Err(format!(
                "Data: {} bytes are too many; a {kind} has at most {}",
                data.len(),
                limit
            ));
        }
        if is_template {
            let text = str::from_utf8(data)
                .map_err(|_| "Data: it is no text; write templates in UTF-8")?;
            let context = Context {
                files: FileAccess::Blank,
                ..Context::default()
            };
            context.expand(text).map_err(|why| format!("Data: {why}"))?;
        }
    }
    Ok((
        FileSpec {
            kind,
            name,
            labels,
            is_template,
        },
        data.map(|data| Hidden(data.into())),
    ))
}

fn describe(cluster: &Cluster, file: &File) -> Value {
    let data = match file.spec.kind {
        FileKind::Config => cluster.workloads.contents.get(&(file.id, file.content)),
        // Only tasks can read it.
        FileKind::Secret => None,
    };
    let spec = json!({
        "Name": file.spec.name,
        "Labels": file.spec.labels,
        "Data": data.map(|data| BASE64_STANDARD.encode(&data.0)),
        "Templating": file.spec.is_template.then(|| json!({"Name": "golang"})),
    });
    // weft's own field. The content can change, and `weft migrate --back` must notice that without reading it.
    let fields = json!({"Spec": without_nulls(spec), "DataVersion": {"Index": file.content}});
    object(file.id, file.stamp, fields)
}

#[cfg(test)]
mod tests;
