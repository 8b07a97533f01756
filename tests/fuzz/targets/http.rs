//! Fuzzes the HTTP of Docker's sockets. Each input is read as a response, and as a request with its body.
#![no_main]

use libfuzzer_sys::fuzz_target;
use weft_tasks::http1::{self, Framing, RequestHead};

fuzz_target!(|data: &[u8]| {
    let _ = http1::parse_response(data);
    let Ok(Some((head, length))) = RequestHead::parse(data) else {
        return;
    };
    // The engine must read the request that weft has read.
    let sent = head.encode();
    assert_eq!(
        RequestHead::parse(&sent),
        Ok(Some((head.clone(), sent.len())))
    );
    head.keeps_alive();
    if let Ok(Some(framing)) = Framing::of(&head.headers) {
        let rest = &data[length..];
        assert_eq!(body(framing, rest, 1), body(framing, rest, rest.len()));
    }
});

/// Returns a complete body, whose bytes arrive in pieces of this size, and the length of the message.
fn body(mut framing: Framing, input: &[u8], piece: usize) -> Option<(Vec<u8>, usize)> {
    let (mut body, mut start, mut end) = (Vec::new(), 0, 0);
    while !framing.has_ended() {
        match framing.advance(&input[start..end]).ok()? {
            Some((is_data, length)) => {
                if is_data {
                    body.extend(&input[start..start + length]);
                }
                start += length;
            }
            None if end == input.len() => return None,
            None => end = input.len().min(end + piece),
        }
    }
    Some((body, start))
}
