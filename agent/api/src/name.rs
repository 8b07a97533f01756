//! Validates the format of names, independent of the cluster.

use weft_model::limits::{DNS_LABEL_BYTES, NODE_NAME_BYTES};
use weft_model::name::{ALIAS_FORM, NAME_FORM, SHORT_ID, is_alias, is_name, is_plain};

/// `IFNAMSIZ` without the terminating zero byte.
const MAX_IFNAME: usize = 15;

/// Checks the name of a node. Accepts all usual host names.
pub fn check_node(name: &str) -> Result<(), String> {
    let bytes = name.as_bytes();
    let allowed = |b: &u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_');
    let fits = bytes.len() <= NODE_NAME_BYTES && bytes.iter().all(allowed);
    if fits && bytes.first().is_some_and(u8::is_ascii_alphanumeric) {
        Ok(())
    } else {
        Err(format!(
            "`{name}` is not a node name; use 1 to {NODE_NAME_BYTES} of a-z, A-Z, 0-9, dot, - and _, the first \
             a letter or digit"
        ))
    }
}

/// Checks the name of a network.
pub fn check_network(name: &str) -> Result<(), String> {
    check("a network name", name)
}

/// Checks the name of an endpoint.
pub fn check_endpoint(name: &str) -> Result<(), String> {
    check("an endpoint name", name)
}

/// Checks an additional name of an endpoint.
pub fn check_alias(alias: &str) -> Result<(), String> {
    if is_alias(alias) {
        return Ok(());
    }
    Err(format!("`{alias}` is not an alias; use {ALIAS_FORM}"))
}

/// Checks the name of a service.
pub fn check_service(name: &str) -> Result<(), String> {
    check("a service name", name)
}

/// Checks the name of a lab.
pub fn check_lab(name: &str) -> Result<(), String> {
    if is_plain(name) {
        return Ok(());
    }
    Err(format!(
        "`{name}` is not a lab name; use 1 to 63 of a-z, 0-9 and -, not beginning or ending with -"
    ))
}

/// Checks the name of an interface.
pub fn check_ifname(name: &str) -> Result<(), String> {
    let allowed = |c: char| c.is_ascii_graphic() && !matches!(c, '/' | ':' | '%');
    if (1..=MAX_IFNAME).contains(&name.len())
        && name.chars().all(allowed)
        && !matches!(name, "." | ".." | "lo" | "all" | "default")
    {
        Ok(())
    } else {
        Err(format!(
            "`{name}` is not a valid interface name; use 1 to 15 letters, digits, - or _, such as eth1"
        ))
    }
}

/// Converts a name into the form that every protocol version accepts: lower case, with - for other characters
/// than letters and digits. `None` if nothing is left.
pub fn to_label(name: &str) -> Option<String> {
    to_name(&name.to_ascii_lowercase().replace('_', "-"))
}

/// Returns the text if it is a valid endpoint name, and otherwise the nearest valid one, with - for invalid
/// characters. `None` if nothing is left.
pub fn to_name(text: &str) -> Option<String> {
    let name = text.replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-");
    let name = name.trim_start_matches('-');
    let name = name[..name.len().min(DNS_LABEL_BYTES)].trim_end_matches('-');
    (!name.is_empty()).then(|| name.to_owned())
}

/// Returns the text without a final dot if that is a valid alias, and otherwise the nearest valid endpoint name.
pub fn to_alias(text: &str) -> Option<String> {
    let alias = Some(text.strip_suffix('.').unwrap_or(text)).filter(|alias| is_alias(alias));
    alias.map(str::to_owned).or_else(|| to_name(text))
}

/// Derives an endpoint name from a container's id. A random id is shortened as its runtime displays it.
pub fn name_of_container(id: &str) -> Option<String> {
    let random = id.rsplit('-').next().unwrap_or(id);
    if random.len() == 64 && random.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return to_label(&random[..SHORT_ID]);
    }
    to_name(id)
}

/// Returns names for a container in order of preference: runtimes give equal names on different hosts, but
/// names of endpoints are unique in a network.
pub fn similar_names(name: &str, node: &str, container: &str) -> Vec<String> {
    let with = |suffix: Option<String>| with_suffix(name, &suffix?);
    let others = [with(to_label(node)), with(name_of_container(container))];
    let mut names = vec![name.to_owned()];
    names.extend(others.into_iter().flatten());
    names
}

/// Returns `NAME-SUFFIX`. Shortens the name, which must be a valid one, so that the suffix fits.
pub fn with_suffix(name: &str, suffix: &str) -> Option<String> {
    let room = DNS_LABEL_BYTES.saturating_sub(suffix.len() + 1);
    let name = name[..name.len().min(room)].trim_end_matches('-');
    to_name(&format!("{name}-{suffix}"))
}

fn check(what: &str, name: &str) -> Result<(), String> {
    if is_name(name) {
        return Ok(());
    }
    Err(format!("`{name}` is not {what}; use {NAME_FORM}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_aliases_have_dots() {
        assert_eq!(check_network("My_Net"), Ok(()));
        assert_eq!(check_alias("db.Shop_1.example"), Ok(()));
        assert!(check_endpoint("db.example").is_err());
        assert!(check_alias("db..example").is_err());
        assert!(check_lab("My_Lab").is_err());
    }

    #[test]
    fn valid_name_keeps_its_spelling() {
        for (text, name, alias) in [
            ("Shop_db", "Shop_db", "Shop_db"),
            ("shop_Web.1", "shop_Web-1", "shop_Web.1"),
            ("db.example.", "db-example", "db.example"),
            ("-a b", "a-b", "a-b"),
            (&"X".repeat(70), &"X".repeat(63), &"X".repeat(63)),
        ] {
            assert_eq!(to_name(text).as_deref(), Some(name), "{text}");
            assert_eq!(to_alias(text).as_deref(), Some(alias), "{text}");
        }
        assert_eq!((to_name(".-."), to_alias("..")), (None, None));
    }

    #[test]
    fn runtime_name_becomes_dns_label() {
        for (name, label) in [
            ("web", "web"),
            ("shop_Web.1", "shop-web-1"),
            ("_db_", "db"),
            (&"x".repeat(70), &"x".repeat(63)),
            (&format!("{}-y", "x".repeat(62)), &"x".repeat(62)),
            ("\u{e4}b", "b"),
        ] {
            assert_eq!(to_label(name).as_deref(), Some(label), "{name}");
            assert_eq!(check_endpoint(label), Ok(()));
        }
        assert_eq!(to_label("_._"), None);
    }

    #[test]
    fn random_container_id_is_shortened() {
        let random = "0220104b895f".to_owned() + &"a".repeat(52);
        for (id, name) in [
            (random.as_str(), "0220104b895f"),
            (&format!("default-{random}"), "0220104b895f"),
            ("default-k1", "default-k1"),
            ("8F3C_a", "8F3C_a"),
        ] {
            assert_eq!(name_of_container(id).as_deref(), Some(name), "{id}");
        }
    }

    #[test]
    fn similar_names_are_dns_labels() {
        assert_eq!(
            similar_names("web", "H2.example", "k1"),
            ["web", "web-h2-example", "web-k1"]
        );
        assert_eq!(similar_names("Shop_db", "h2", "k1")[1], "Shop_db-h2");
        let long = "x".repeat(63);
        for name in similar_names(&long, &"n".repeat(64), "k1") {
            assert_eq!(check_endpoint(&name), Ok(()));
        }
        assert_eq!(similar_names(&long, "h2", "k1")[1], "x".repeat(60) + "-h2");
    }

    #[test]
    fn node_accepts_any_hostname() {
        for name in ["h1", "WEB01", "db_1.example.org", "0"] {
            assert_eq!(check_node(name), Ok(()), "{name}");
        }
        for name in ["", "-a", "a b", "\u{e4}", &"x".repeat(65)] {
            assert!(check_node(name).is_err(), "{name}");
        }
    }

    #[test]
    fn interface_name_follows_kernel_rules() {
        for name in ["eth0", "a", "net_1", "x23456789012345"] {
            assert_eq!(check_ifname(name), Ok(()), "{name}");
        }
        for name in ["", "lo", ".", "..", "a/b", "a b", "a:1", "x234567890123456"] {
            assert!(check_ifname(name).is_err(), "{name}");
        }
    }
}
