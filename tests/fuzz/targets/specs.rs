//! Fuzzes what Docker's clients send. Each input is read as a service's spec, as filters and as a template.
#![no_main]

use libfuzzer_sys::fuzz_target;
use weft_tasks::container::{self, HostPaths};
use weft_tasks::filter::Filters;
use weft_tasks::template::{Context, FileAccess};
use weft_tasks::version::Version;
use weft_tasks::{decode, validate};

fuzz_target!(|data: &[u8]| {
    let context = Context {
        service_name: "wéb".to_owned(),
        service_labels: [("a".to_owned(), "b".to_owned())].into(),
        files: FileAccess::Blank,
        ..Context::default()
    };
    spec(data, &context);
    let text = String::from_utf8_lossy(data);
    if let Ok(filters) = Filters::parse(&text) {
        let name = &context.service_name;
        assert!(filters.prefix("name", name) || !filters.exact("name", name));
        filters.labels("label", &context.service_labels);
        let _ = filters.only(&["name", "label"]);
    }
    let expanded = context.expand(&text);
    assert!(text.contains("{{") || expanded.as_deref() == Ok(&*text));
});

fn spec(data: &[u8], context: &Context) {
    let spec = match validate::parse(data) {
        Ok((spec, _)) => spec,
        Err(why) => return assert!(!why.contains(char::is_control), "{why:?}"),
    };
    // Managers store this form, and clients send it back.
    let (canonical, same) = (spec.to_json(), Ok((spec.clone(), Vec::new())));
    assert_eq!(decode::decode(&canonical), same);
    let mut again = validate::parse(&canonical);
    if let Ok((_, warnings)) = &mut again {
        // Ignored aliases stay in the spec, so their warning repeats.
        warnings.retain(|text| !text.starts_with("TaskTemplate.Networks.Aliases"));
    }
    assert_eq!(again, same);
    if let Ok(expanded) = container::expand(spec.container(), context) {
        let paths = HostPaths {
            files: "/files".as_ref(),
            engine_socket: "/engine.sock".as_ref(),
            task_socket: "/task.sock".as_ref(),
        };
        let version = Version::new(spec).expect("it is valid");
        container::request(&version, &expanded, context, paths).expect("it is valid");
    }
}
