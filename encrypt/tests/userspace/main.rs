//! Tests the user-space data path between two hosts, which are network namespaces, with the kernel's VXLAN
//! devices and fixed keys. `ip` replaces the agent's configuration.
//!
//! On a kernel before 6.17 (tests/vm) only the cases for ports run. If only root can open `/dev/net/tun`
//! (udev permits everyone), an ordinary user's data path cannot start, and the only case checks the reported
//! error.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod capture;
mod decoded;
mod hostile;
mod lab;
mod life;
mod ports;
mod traffic;
#[path = "../translator/mod.rs"]
mod translator;

use std::fs::OpenOptions;

use lab::succeed;
use weft_encrypt::datapath::DeviceForm;
use weft_encrypt::userspace::probe_form;

fn main() {
    let arguments = weft_test_netns::arguments(4);
    weft_test_netns::isolate();
    let cases = if OpenOptions::new().write(true).open("/dev/net/tun").is_ok() {
        let mut cases = [
            traffic::PORT_CASES,
            decoded::PORT_CASES,
            hostile::PORT_CASES,
            life::PORT_CASES,
            ports::PORT_CASES,
        ]
        .concat();
        match weft_test_netns::Ns::new().run(probe_form) {
            Ok(DeviceForm::Vxlan) => cases.extend(
                [
                    traffic::TUNNELS,
                    decoded::TUNNELS,
                    hostile::TUNNELS,
                    life::TUNNELS,
                ]
                .concat(),
            ),
            other => eprintln!("without the cases of VXLAN devices: this kernel takes {other:?}"),
        }
        cases
    } else {
        eprintln!("/dev/net/tun cannot be opened by this user");
        vec![(
            "missing_device_is_reported",
            life::missing_device_is_reported as fn(),
        )]
    };
    let trials = cases
        .into_iter()
        .map(|(name, case)| weft_test_netns::tools::trial(name, case));
    libtest_mimic::run(&arguments, trials.collect()).exit();
}
