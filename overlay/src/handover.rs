//! Hands an endpoint's interface to a container runtime, which moves it into a container and names it.
//!
//! Docker needs this: it numbers only interfaces that it has moved itself, and before version 28 it creates the
//! namespace after its last call to the plugin. The endpoint's [`ifname`](crate::LocalEndpoint::ifname) becomes an
//! alternative name of the interface.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_netns::Netns;
use weft_netns::engine::{Kind, Link, LinkView, Place, Session, Setting};

use crate::names::{self, LOOPBACK};
pub use crate::spec::Handover;

/// Interval of looking for an interface. The container's program starts shortly after it arrives.
const POLL: Duration = Duration::from_millis(1);

/// Returns an offered interface. The runtime adds the addresses and sets it up.
pub(crate) fn offered(id: &str, kind: Kind, settings: impl IntoIterator<Item = Setting>) -> Link {
    let alias = Setting::Alias(names::alias(id));
    Link::new(kind, settings.into_iter().chain([alias]))
}

/// Reads the interface of an endpoint, whatever its name.
pub(crate) fn find(
    session: &mut Session,
    place: &Place,
    id: &str,
) -> Result<Option<LinkView>, String> {
    let alias = names::alias(id);
    let mut links = session.links(place)?.into_iter();
    Ok(links.find(|view| view.link.alias() == Some(&alias)))
}

/// An interface that a runtime sets up in a container.
#[derive(Debug)]
pub enum Interface {
    /// `lo`, which comes first.
    Loopback,
    /// The interface of the endpoint with this id. Setting it up is the last step of its delivery.
    Of(String),
}

/// Waits until the runtime has set an interface up in this namespace. Blocks.
///
/// # Errors
/// If the namespace cannot be read, or the interface is not up within `limit`.
pub fn wait_until_up(netns: &Path, interface: &Interface, limit: Duration) -> Result<(), String> {
    let netns = Netns::open(netns).map_err(|error| error.to_string())?;
    let (mut session, place) = (Session::new(Arc::new(netns))?, &Place::Host);
    let deadline = Instant::now() + limit;
    while Instant::now() < deadline {
        let found = match interface {
            Interface::Loopback => session.link(place, LOOPBACK)?,
            Interface::Of(id) => find(&mut session, place, id)?,
        };
        if found.is_some_and(|view| view.link.has(&Setting::Up)) {
            return Ok(());
        }
        std::thread::sleep(POLL);
    }
    Err(format!(
        "the runtime did not set its interfaces up within {limit:?}"
    ))
}
