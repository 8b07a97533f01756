//! A set in which the kernel records the hosts that have recently got a packet.
//!
//! ```text
//! set recent { type ipv4_addr; flags dynamic, timeout }
//! .. add @recent { ip daddr timeout 2s }
//! ```

use std::net::IpAddr;
use std::time::Duration;

use super::{Expr, KeyType, Map, MapTarget, NftError, NftSocket, Register};
use crate::{Family, from_octets};

const SET: &str = "recent";
/// Lifetime of an element. Further packets do not extend it, but add the element again afterwards. A reader that
/// looks every second therefore sees every destination.
pub const LIFETIME: Duration = Duration::from_secs(2);
/// Room for every node of a cluster, and for as many expired elements again.
const SIZE: u32 = 8192;

/// Returns the set, for destinations of one IP version.
pub fn set(table: &str, family: Family) -> Map {
    let target = MapTarget::Dynamic { size: SIZE };
    Map::new(table, SET, &[KeyType::address(family)], target)
}

/// Returns the expressions that add a packet's destination to the set.
pub fn record(family: Family) -> [Expr; 2] {
    let insert = Expr::Insert {
        set: SET.to_owned(),
        register: Register::R1,
        timeout_ms: Some(LIFETIME.as_secs() * 1000),
        is_counted: false,
    };
    [Register::R1.destination_address(family), insert]
}

/// Reads the destinations.
///
/// # Errors
/// [`NftError`]; a missing table is no error.
pub fn read(socket: &mut NftSocket, table: &str) -> Result<Vec<IpAddr>, NftError> {
    let elements = socket.map_elements(table, SET)?;
    let keys = elements.iter().map(|element| &element.key);
    Ok(keys.filter_map(|key| from_octets(key)).collect())
}
