//! Fuzzes calls of the CNI plugin: a line with `CNI_ARGS`, then the network configuration.
#![no_main]

use libfuzzer_sys::fuzz_target;
use weft_plugins::Link;
use weft_plugins::cni::{self, Call, CniError};

fuzz_target!(|data: &[u8]| {
    for command in ["CHECK", "GC", "STATUS", "VERSION"] {
        let _ = parse(command, data);
    }
    let Ok(call) = parse("ADD", data) else {
        return;
    };
    assert!(parse("DEL", data).is_ok());
    if let Ok(container) = call.container() {
        assert!(container.ports.len() <= data.len());
    }
    let Ok(previous) = call.previous() else {
        return;
    };
    let link = Link {
        name: "eth0".to_owned(),
        addresses: vec!["10.0.1.2/24".parse().expect("it is valid")],
        ..Link::default()
    };
    let result = call.result(
        previous,
        "/n".as_ref(),
        (&link, None),
        [127, 0, 0, 11].into(),
    );
    let result: cni::CniResult = serde_json::from_value(result).expect("CHECK reads the result");
    assert_eq!(result.addresses("eth0").last(), Some(link.addresses[0]));
});

fn parse(command: &str, data: &[u8]) -> Result<Call, CniError> {
    let (args, input) = data.split_at(data.iter().position(|byte| *byte == b'\n').unwrap_or(0));
    let variable = |name: &str| match name {
        "CNI_COMMAND" => Some(command.to_owned()),
        _ => Some(String::from_utf8_lossy(args).into_owned()),
    };
    cni::call(&variable, cni::config(input)?)
}
