//! Links the tests without position independence.
//!
//! Cases start this binary thousands of times, as a probe. As a position-independent one
//! it spends most of its start on relocations.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg-tests=-no-pie");
}
