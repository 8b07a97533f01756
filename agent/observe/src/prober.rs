//! Sends the half-open probes of attempts, and finds their fates. All calls block.
//!
//! A probe from outside is injected at the uplink. Its answer, like a container's probe to the outside, ends in a [`trap`].

mod trap;
mod volley;

use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use weft_base::mutex::lock;
use weft_netns::Family;
use weft_netns::half_open::HalfOpen;
use weft_overlay::host::Injector;

use self::trap::{Caught, Trap};
pub(crate) use self::volley::{Losses, volley};

/// Time for which the trap outlasts its probes: a server whose reset is lost repeats its answer for 31 s.
const LINGER: Duration = Duration::from_secs(35);

/// The kernel objects of probes, which exist only while they are in use.
#[derive(Default)]
pub(crate) struct Prober(Mutex<Option<ProbeObjects>>);

struct ProbeObjects {
    trap: Trap,
    injector: Option<Injector>,
    used: Instant,
}

impl Prober {
    /// Creates the trap, and discards what another program has damaged.
    pub(crate) fn prepare(&self) -> Result<()> {
        let mut slot = lock(&self.0);
        slot.take_if(|objects| !objects.trap.is_intact());
        match &mut *slot {
            Some(objects) => {
                objects.used = Instant::now();
                objects.injector.take_if(|injector| !injector.is_intact());
            }
            None => {
                *slot = Some(ProbeObjects {
                    trap: Trap::open()?,
                    injector: None,
                    used: Instant::now(),
                })
            }
        }
        Ok(())
    }

    /// Removes the objects if they are no longer needed. Returns whether it did.
    pub(crate) fn expire(&self) -> bool {
        lock(&self.0)
            .take_if(|objects| objects.used.elapsed() >= LINGER)
            .is_some()
    }

    fn inject(&self, link: u32, probe: &HalfOpen, is_reset: bool) -> Result<()> {
        let mut slot = lock(&self.0);
        let slot = &mut slot.as_mut().context("the trap is missing")?.injector;
        let injector = match slot {
            Some(injector) => injector,
            None => slot.insert(Injector::open()?),
        };
        Ok(injector.send(link, Family::of(probe.to.ip()), &probe.packet(is_reset)?)?)
    }

    fn caught(&self) -> Result<Vec<Caught>> {
        lock(&self.0)
            .as_mut()
            .map_or(Ok(Vec::new()), |objects| objects.trap.read())
    }
}
