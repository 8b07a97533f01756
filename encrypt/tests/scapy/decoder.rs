//! An independent implementation of ESP: scapy, through `encrypt/tests/scapy/esp.py`.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::{env, fs};

use serde::Deserialize;

/// Environment variable with a Python that has scapy, if neither of the usual ones does.
const PYTHON: &str = "WEFT_TEST_PYTHON";
/// Debian's Python first: another one earlier in `PATH` lacks Debian's packages.
const USUAL: [&str; 2] = ["/usr/bin/python3", "python3"];
const NEEDED: &str = "import scapy.layers.ipsec, cryptography";

/// A key for tests.
#[derive(Clone, Copy)]
pub(crate) struct TestKey {
    /// SPI.
    pub(crate) spi: u32,
    /// Key, followed by the salt (RFC 4106 section 8.1).
    pub(crate) key: [u8; 36],
}

/// Scapy's view of a datagram.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct Told {
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) spi: u32,
    pub(crate) sequence: u64,
    pub(crate) next_header: u8,
    pub(crate) payload: String,
    pub(crate) source: u16,
    pub(crate) destination: u16,
    pub(crate) vni: u32,
    pub(crate) frame: String,
    pub(crate) error: Option<String>,
}

/// Scapy with a set of keys.
pub(crate) struct Decoder {
    python: String,
    scratch: tempfile::TempDir,
}

impl Decoder {
    /// Panics with installation instructions if scapy is missing.
    pub(crate) fn new(keys: &[TestKey]) -> Self {
        let scratch = tempfile::tempdir().expect("a directory");
        let lines = keys.iter().map(|TestKey { spi, key }| {
            let (key, salt) = key.split_at(32);
            format!("{spi:08x} {} {}\n", hex(key), hex(salt))
        });
        fs::write(scratch.path().join("keys"), lines.collect::<String>()).expect("the keys");
        Self {
            python: python(),
            scratch,
        }
    }

    /// Decodes a capture file.
    pub(crate) fn open(&self, capture: &Path) -> Vec<Told> {
        let arguments = ["open".into(), self.keys(), capture.to_owned()];
        let told = self.run(&arguments, "");
        told.lines()
            .map(|line| serde_json::from_str(line).expect(line))
            .collect()
    }

    /// Decodes Ethernet frames.
    pub(crate) fn open_frames(&self, frames: &[Vec<u8>]) -> Vec<Told> {
        let path = self.scratch.path().join("capture");
        fs::write(&path, capture(frames)).expect("the capture");
        self.open(&path)
    }

    /// Seals payloads with the given SPIs and sequence numbers. Returns packets from SPI to ICV.
    pub(crate) fn seal(&self, clear: &[(u32, u64, &[u8])]) -> Vec<Vec<u8>> {
        let lines = clear
            .iter()
            .map(|(spi, sequence, payload)| format!("{spi:x} {sequence:x} {}\n", hex(payload)));
        let told = self.run(&["seal".into(), self.keys()], &lines.collect::<String>());
        told.lines().map(unhex).collect()
    }

    fn keys(&self) -> PathBuf {
        self.scratch.path().join("keys")
    }

    fn run(&self, arguments: &[PathBuf], input: &str) -> String {
        let tool = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scapy/esp.py");
        let mut child = Command::new(&self.python)
            .arg(tool)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("scapy");
        let mut stdin = child.stdin.take().expect("stdin");
        let input = input.to_owned();
        // Scapy replies while it still reads, so a thread writes its input.
        let writer = std::thread::spawn(move || stdin.write_all(input.as_bytes()));
        let output = child.wait_with_output().expect("scapy");
        let written = writer.join().expect("the writer");
        text_of(&output, &arguments[0].display().to_string(), written)
    }
}

fn text_of(output: &Output, what: &str, written: std::io::Result<()>) -> String {
    let complaint = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "scapy, {what}: {complaint}");
    written.expect("scapy reads its whole input");
    String::from_utf8(output.stdout.clone()).expect("text")
}

fn python() -> String {
    let named = env::var(PYTHON).ok();
    let usual = USUAL.map(str::to_owned);
    let mut candidates = named.into_iter().chain(usual);
    let has_scapy = |python: &String| {
        let tried = Command::new(python).args(["-c", NEEDED]).output();
        tried.is_ok_and(|output| output.status.success())
    };
    candidates.find(has_scapy).unwrap_or_else(|| {
        weft_test_netns::tools::require("scapy cryptography");
        panic!("no Python has scapy and cryptography; name one in {PYTHON}")
    })
}

/// Returns a capture file of Ethernet frames (draft-ietf-opsawg-pcap, link type 1).
fn capture(frames: &[Vec<u8>]) -> Vec<u8> {
    let words = |words: &[u32]| {
        words
            .iter()
            .flat_map(|w| w.to_le_bytes())
            .collect::<Vec<_>>()
    };
    let mut file = words(&[0xa1b2_c3d4, 0x0004_0002, 0, 0, 1 << 18, 1]);
    for frame in frames {
        let length = u32::try_from(frame.len()).expect("a frame");
        file.extend(words(&[0, 0, length, length]));
        file.extend_from_slice(frame);
    }
    file
}

/// Returns bytes as two hexadecimal digits each.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Reverses [`hex`].
pub(crate) fn unhex(text: &str) -> Vec<u8> {
    let pairs = text.as_bytes().chunks(2);
    let byte = |pair| u8::from_str_radix(str::from_utf8(pair).expect("text"), 16).expect("hex");
    pairs.map(byte).collect()
}
