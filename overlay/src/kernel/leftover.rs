//! Veth pairs that end with the agent, because one end is in an anonymous namespace.

use weft_netns::Netns;
use weft_netns::engine::{Kind, LinkView, requests};
use weft_netns::rtnl::Rtnl;

/// Removes the interface of a killed agent, which the kernel may not have done yet.
pub(crate) fn remove_former(host: &Netns, name: &str) -> Result<(), String> {
    let mut rtnl = Rtnl::open(host)?;
    let link = rtnl.link(name).map_err(|error| error.to_string())?;
    match link.map(|link| LinkView::new(link).link.kind) {
        // It may vanish meanwhile.
        Some(Kind::Veth(_)) => drop(rtnl.change(&requests::delete(name))),
        Some(_) => return Err(format!("another program's interface has the name {name}")),
        None => {}
    }
    Ok(())
}
