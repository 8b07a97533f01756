//! Recognises Docker's error messages, which have no codes.

/// Start of the refusals of weft's plugin, which distinguishes them from other plugins' refusals.
pub const PLUGIN_REFUSAL: &str = "weft: ";

/// Whether weft's plugin was away or refused a call.
pub fn blames_weft(error: &str) -> bool {
    let causes = [
        "plugin \"weft\"",
        "weft.sock",
        &format!("remote: {PLUGIN_REFUSAL}"),
    ];
    causes.iter().any(|cause| error.contains(cause))
}

/// Whether a container did not start because one of its networks is missing.
pub fn lacks_network(error: &str) -> bool {
    error.contains("network") && error.ends_with("not found")
}

/// Whether a container did not start because the owner of its network namespace does not run.
pub fn lacks_namespace(error: &str) -> bool {
    error.contains("cannot join network")
}

/// Whether Docker cannot add a rule because its chains are gone, as after the first start of firewalld.
pub fn lacks_chain(error: &str) -> bool {
    error.contains("DOCKER") && error.contains("No chain/target/match by that name")
}

/// Whether another container has the name of a new one.
pub fn is_name_in_use(error: &str) -> bool {
    error.contains("is already in use by container")
}

/// Whether a pull has failed because its registry cannot be reached or is overloaded, and not because it refuses.
pub fn blames_registry(error: &str) -> bool {
    let causes = [
        "dial tcp",
        "read tcp",
        "timeout",
        "deadline exceeded",
        ": eof",
        "unexpected eof",
        "toomanyrequests",
        "too many requests",
        "internal server error",
        "bad gateway",
        "service unavailable",
        "gateway time-out",
    ];
    let error = error.to_ascii_lowercase();
    causes.iter().any(|cause| error.contains(cause))
}

/// Whether a container was not created because its image is missing.
pub fn lacks_image(error: &str) -> bool {
    error.contains("No such image")
}

/// Removes arguments from Docker's error about a command. Docker quotes the program, which is the whole command if that
/// was written as one word, and may then contain a password.
pub fn without_arguments(error: &str) -> String {
    let Some((_, quoted)) = error.split_once("exec: \"") else {
        return error.to_owned();
    };
    let end = quoted.find(|c: char| c.is_whitespace() || "\"=\\".contains(c));
    let (program, rest) = quoted.split_at(end.unwrap_or(quoted.len()));
    if rest.starts_with('"') {
        return error.to_owned();
    }
    format!(
        "cannot run `{program} ..`, which is written as one word; pass its arguments separately"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_other_plugins_are_ignored() {
        for ours in [
            "plugin \"weft\" not found",
            "failed to create endpoint: dial unix /run/docker/plugins/weft.sock: connection refused",
            "failed to create endpoint web on network app: remote: weft: no leader",
        ] {
            assert!(blames_weft(ours), "{ours}");
        }
        for other in [
            "",
            "error looking up volume plugin nfs: plugin \"nfs\" not found",
            "failed to create endpoint web on network weft: remote: no address",
        ] {
            assert!(!blames_weft(other), "{other}");
        }
    }

    #[test]
    fn error_about_a_command_omits_its_arguments() {
        let error =
            |program| format!("failed: exec: \"{program}\": stat {program}: no such file: unknown");
        for program in ["/db --password hush", "TOKEN=hush", "db\\thush"] {
            assert!(!without_arguments(&error(program)).contains("hush"));
        }
        assert_eq!(without_arguments(&error("/db")), error("/db"));
    }

    #[test]
    fn refusal_of_a_registry_is_no_outage() {
        for outage in [
            "Get \"http://127.0.0.1:1/v2/\": dial tcp 127.0.0.1:1: connect: connection refused",
            "net/http: request canceled while waiting for connection (Client.Timeout exceeded)",
            "received unexpected HTTP status: 503 Service Unavailable",
        ] {
            assert!(blames_registry(outage), "{outage}");
        }
        for refusal in [
            "no basic auth credentials",
            "unauthorized",
            "manifest unknown",
        ] {
            assert!(!blames_registry(refusal), "{refusal}");
        }
    }
}
