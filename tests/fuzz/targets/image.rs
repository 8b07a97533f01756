//! Fuzzes the archives of images that other nodes send. Their division into pieces must not matter.
#![no_main]

use libfuzzer_sys::fuzz_target;
use weft_model::workload::ImagePin;
use weft_tasks::image::files::Mismatch;
use weft_tasks::image::import::{Import, Present};
use weft_tasks::image::manifest::Documents;

fuzz_target!(|data: &[u8]| {
    Documents::default().add(data.to_vec());
    assert_eq!(import(data, 7), import(data, data.len().max(1)));
});

/// Returns what Docker gets. The pinned image has no layers, and the configuration `{}`.
fn import(archive: &[u8], piece: usize) -> Result<Vec<u8>, Mismatch> {
    let config = ring::digest::digest(&ring::digest::SHA256, b"{}");
    let pin = ImagePin {
        config: config.as_ref().try_into().unwrap(),
        ..ImagePin::default()
    };
    let (mut import, mut output) = (Import::new(&pin, &Present::Lowest(0), 0), Vec::new());
    for piece in archive.chunks(piece) {
        output.extend(import.feed(piece.to_vec().into())?.concat());
    }
    output.extend(import.finish("tag")?);
    Ok(output)
}
