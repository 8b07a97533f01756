//! `/volumes/prune`. The engine would also delete the data of services that have no container at the moment.

use std::collections::BTreeSet;

use hyper::StatusCode;
use serde_json::{Value, json};
use weft_base::http::segment;
use weft_engine::labels::ANONYMOUS;
use weft_engine::objects::{Volume, Volumes};
use weft_engine::{EngineError, TIMEOUT};
use weft_tasks::filter::Filters;

use crate::api::call::{Answer, Call, Failure, ok};
use crate::feed::{self, Question};
use crate::shared::Shared;

/// Minor version of the API from which named volumes need the filter `all`.
const ALL_SINCE: u32 = 42;
/// Names in one question to a manager.
const BATCH: usize = 128;

pub(in crate::api) async fn volumes(call: &Call) -> Answer {
    let shared = &call.shared;
    let filters = call.filters(&["label", "label!", "all"])?;
    let takes_named = takes_named(call, &filters).await?;
    let target = format!("/volumes?filters={}", segment(r#"{"dangling":["true"]}"#));
    let listed: Volumes = shared
        .unless_hung(shared.engine.get(&target, TIMEOUT))
        .await?;
    let selected = listed
        .volumes
        .into_iter()
        .filter(|volume| takes_named || volume.labels.contains_key(ANONYMOUS))
        .filter(|volume| is_selected(volume, &filters));
    let unneeded = unneeded(shared, selected.map(|it| it.name).collect()).await?;
    let sizes = shared.storage.sizes(unneeded.clone()).await;
    let (mut deleted, mut bytes) = (Vec::new(), 0);
    for name in unneeded {
        match shared
            .engine
            .delete(&format!("/volumes/{}", segment(&name)))
            .await
        {
            Ok(()) => {
                bytes += sizes.get(&name).unwrap_or(&0);
                deleted.push(name);
            }
            // It is in use by now.
            Err(EngineError::Refused { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    ok(json!({"VolumesDeleted": deleted, "SpaceReclaimed": bytes}))
}

/// Whether the engine would delete named volumes too.
async fn takes_named(call: &Call, filters: &Filters) -> Answer<bool> {
    let is_true = |value: &String| ["1", "t", "true"].contains(&value.to_lowercase().as_str());
    if filters.values("all").iter().any(is_true) {
        return Ok(true);
    }
    let shared = &call.shared;
    let engine: Value = shared
        .unless_hung(shared.engine.get("/version", TIMEOUT))
        .await?;
    let versions = [
        call.api_version().map(String::as_str),
        engine["ApiVersion"].as_str(),
    ];
    let minor = |version: &str| version.split('.').nth(1)?.parse::<u32>().ok();
    Ok(versions
        .into_iter()
        .flatten()
        .filter_map(minor)
        .any(|it| it < ALL_SINCE))
}

/// Like Docker, it leaves volumes with options or another driver alone.
fn is_selected(volume: &Volume, filters: &Filters) -> bool {
    volume.driver == "local"
        && volume.options.is_empty()
        && super::has_labels(filters, &volume.labels)
}

async fn unneeded(shared: &Shared, names: Vec<String>) -> Answer<Vec<String>> {
    let mut all = Vec::new();
    for batch in names.chunks(BATCH) {
        let question = Question::UnneededVolumes(batch.iter().cloned().collect());
        let answer: BTreeSet<String> = feed::ask(shared, &question).await.map_err(|why| {
            let message = format!("no volume was pruned, because services may need them: {why}");
            Failure::new(StatusCode::SERVICE_UNAVAILABLE, message)
        })?;
        all.extend(answer);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selection_is_dockers() {
        for (filters, driver, options, wanted) in [
            (json!({}), "local", json!(null), true),
            (json!({}), "local", json!({"type": "nfs"}), false),
            (json!({}), "rclone", json!(null), false),
            (json!({"label": ["keep=yes"]}), "local", json!({}), true),
            (json!({"label!": ["keep"]}), "local", json!({}), false),
        ] {
            let volume = json!({"Name": "v", "Driver": driver, "Options": options, "Labels": {"keep": "yes"}});
            let parsed = Filters::parse(&filters.to_string()).unwrap();
            assert_eq!(
                is_selected(&serde_json::from_value(volume).unwrap(), &parsed),
                wanted,
                "{filters}"
            );
        }
    }
}
