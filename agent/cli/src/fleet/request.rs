//! The command line of `weft bootstrap`, and variants of it for remedies.

use super::release::Format;
use super::shell::quoted;
use crate::args::BootstrapArgs;

/// What the operator has asked for.
#[derive(Clone, Debug, Default)]
pub(super) struct Request {
    /// The name by which this program was called.
    pub(super) program: String,
    pub(super) args: BootstrapArgs,
    pub(super) format: Format,
}

impl Request {
    /// Returns the complete command with a change, for a shell.
    pub(super) fn command(&self, change: impl FnOnce(&mut BootstrapArgs)) -> String {
        let mut args = self.args.clone();
        change(&mut args);
        let options = [
            ("--join", args.join),
            ("--encryption", args.encryption.map(|mode| mode.to_string())),
            ("--managers", args.managers.map(|count| count.to_string())),
            (
                "--package",
                args.package.map(|file| file.display().to_string()),
            ),
            (
                "--data-path-port",
                args.data_path_port.map(|port| port.to_string()),
            ),
            ("--esp-port", args.esp_port.map(|port| port.to_string())),
            (
                "--advertise-addr",
                args.advertise_addr.map(|wanted| wanted.to_string()),
            ),
        ];
        let pools = args.default_addr_pool.iter();
        let pools = pools.map(|pool| ("--default-addr-pool", Some(pool.to_string())));
        let floating = args.floating_ip.iter();
        let floating = floating.map(|address| ("--floating-ip", Some(address.to_string())));
        let options = options.into_iter().chain(pools).chain(floating);
        let options = options.filter_map(|(flag, value)| Some([flag.to_owned(), value?]));
        let words = [self.program.clone(), "bootstrap".to_owned()].into_iter();
        let words = words.chain(args.hosts).chain(options.flatten());
        let words = words.chain(args.migrate.then(|| "--migrate".to_owned()));
        let words = words.chain(args.dry_run.then(|| "--dry-run".to_owned()));
        let words: Vec<String> = words.map(|word| quoted(&word).into_owned()).collect();
        words.join(" ")
    }
}
