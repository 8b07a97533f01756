//! Fuzzes the kernel's trace messages, whose names and headers a container can choose.
#![no_main]

use libfuzzer_sys::fuzz_target;
use weft_netns::nft::trace::TraceMessage;

fuzz_target!(|data: &[u8]| {
    let length = (16 + data.len() as u32).to_ne_bytes();
    let framed = [&length[..], &0x0a11_u16.to_ne_bytes(), &[0; 10], data].concat();
    for message in [data, &framed].into_iter().filter_map(TraceMessage::decode) {
        assert!(message.network.len() + message.transport.len() < data.len());
    }
});
