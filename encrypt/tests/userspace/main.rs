//! Tests the user-space data path between two hosts, which are network namespaces, with the kernel's VXLAN
//! devices and fixed keys. `ip` replaces the agent's configuration.
//!
//! On a kernel before 6.17 (tests/vm) only the cases for ports run.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod capture;
mod decoded;
mod hostile;
mod lab;
mod life;
mod ports;
mod traffic;
#[path = "../kernel/translator.rs"]
mod translator;

use lab::succeed;
use weft_encrypt::datapath::DeviceForm;
use weft_encrypt::userspace::probe_form;
use weft_test_netns::suite::Suite;
use weft_test_netns::tools::tun_obstacle;

fn main() {
    Suite::isolated()
        .with(&[&[(
            "missing_device_is_reported",
            life::missing_device_is_reported,
        )]])
        .unless(
            tun_obstacle(),
            &[
                traffic::PORT_CASES,
                decoded::PORT_CASES,
                hostile::PORT_CASES,
                life::PORT_CASES,
                ports::PORT_CASES,
            ],
        )
        .unless(
            tun_obstacle().or_else(vxlan_obstacle),
            &[
                traffic::TUNNELS,
                decoded::TUNNELS,
                hostile::TUNNELS,
                life::TUNNELS,
            ],
        )
        .run()
}

fn vxlan_obstacle() -> Option<&'static str> {
    let form = weft_test_netns::Ns::new().run(probe_form).unwrap();
    (form != DeviceForm::Vxlan).then_some("needs Linux 6.17")
}
