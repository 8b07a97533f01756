//! Links the unoptimised program without position independence.
//!
//! The tests start it thousands of times, and relocations would take a third of each start.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
