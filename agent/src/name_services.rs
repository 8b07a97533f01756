//! Keeps a statically linked glibc from loading the host's modules for names (nss(5)).
#![expect(unsafe_code, reason = "no crate wraps this function of glibc")]

use std::ffi::{c_char, c_int};

unsafe extern "C" {
    /// Replaces a line of `/etc/nsswitch.conf` for this process (nss.h).
    fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
}

/// Looks up hosts, users and groups only in the files of `/etc` and in DNS. Call it before the first thread starts.
///
/// glibc contains these two services since 2.34. Any other one is a shared library that needs the host's own version of
/// glibc, and may crash a static program.
pub fn use_built_in_name_services() {
    for (database, services) in [
        (c"hosts", c"files dns"),
        (c"passwd", c"files"),
        (c"group", c"files"),
    ] {
        // SAFETY: both strings end with a zero byte. The call fails only for unknown names.
        unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
    }
}
