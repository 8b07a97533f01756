//! The `weft` command.

fn main() -> std::process::ExitCode {
    // `cargo static` sets this feature for the last step of the build only, which is this file.
    if cfg!(target_feature = "crt-static") {
        weft_agent::use_built_in_name_services();
    }
    weft_agent::main()
}
