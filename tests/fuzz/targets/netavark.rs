//! Fuzzes the input of the netavark plugin.
#![no_main]

use libfuzzer_sys::fuzz_target;
use weft_plugins::netavark::{NetworkConfig, SetupInput};

fuzz_target!(|data: &[u8]| {
    if let Ok((config, answer)) = NetworkConfig::create(data) {
        let again = NetworkConfig::create(answer.to_string().as_bytes());
        assert_eq!(
            again.expect("it was accepted").0.network(),
            config.network()
        );
    }
    if let Ok(container) = SetupInput::parse(data).and_then(|input| input.container()) {
        assert!(container.ports.len() <= data.len());
        assert!(container.ports.iter().all(|port| port.first <= port.last));
    }
});
