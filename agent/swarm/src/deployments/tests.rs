use serde_json::json;
use weft_model::state::testing::service_spec;
use weft_model::workload::{Definition, File, FileKind, FileSpec, Hidden, Stamp};
use weft_model::{FileId, ServiceId};

use super::*;
use crate::activity::{Activity, QUIET};

/// A service of the stack `shop`, with a pending file of `stack`. Both have changed at time 0.
fn with_file_of(stack: Option<&str>) -> Workloads {
    let mut all = Workloads::default();
    let spec =
        json!({"Labels": {STACK: "shop"}, "TaskTemplate": {"ContainerSpec": {"Image": "box"}}});
    let definition = Definition {
        spec: Hidden(spec.to_string().as_bytes().into()),
        registry_auth: Hidden::default(),
        service: service_spec(1, &[], "web"),
        files: [(FileId::MIN, 0)].into(),
        pin: None,
        is_safe_by_default: true,
        release: None,
    };
    let workload = Workload {
        id: ServiceId::MIN,
        stamp: Stamp::default(),
        current: 1,
        previous: None,
        update: None,
        has_new_files: false,
        pending_files: [FileId::MIN].into(),
    };
    let file = File {
        id: FileId::MIN,
        stamp: Stamp::default(),
        spec: FileSpec {
            kind: FileKind::Config,
            name: "conf".to_owned(),
            labels: Labels::from_iter(stack.map(|name| (STACK.to_owned(), name.to_owned()))),
            is_template: false,
        },
        content: 1,
    };
    all.definitions
        .insert((ServiceId::MIN, 1), Arc::new(definition));
    all.services.insert(ServiceId::MIN, Arc::new(workload));
    all.files.insert(FileId::MIN, Arc::new(file));
    all
}

#[test]
fn only_services_of_the_files_stack_wait() {
    for (stack, now_ms, waits) in [
        (Some("shop"), ABANDONED_MS - 1, true),
        (Some("shop"), ABANDONED_MS, false),
        (Some("other"), 0, false),
        (None, 0, false),
    ] {
        let all = with_file_of(stack);
        let row = &all.services[&ServiceId::MIN];
        assert_eq!(may_get_spec(&all, &Versions::of(&all), row, now_ms), waits);
    }
}

#[tokio::test(start_paused = true)]
async fn deployment_lasts_while_a_registry_is_asked() {
    let (activity, all) = (Activity::default(), with_file_of(Some("shop")));
    let lookup = activity.begin();
    activity.note_file(FileId::MIN);
    sleep(5 * QUIET).await;
    assert!(activity.ended(&all).is_empty());
    drop(lookup);
    assert!(activity.ended(&all).is_empty());
    sleep(QUIET).await;
    assert_eq!(activity.ended(&all), [FileId::MIN].into());
}
