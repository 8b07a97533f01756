//! Commands that tests run inside a host: the test binary under the name `probe`.

use std::env;
use std::ffi::OsString;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::process::ExitCode;

use anyhow::{Result, bail};
use weft_lab::ServeSpec;

/// Runs the program that this process was started as, unless it is the test itself: the probe that
/// inspects a host from the inside, or the program that enters a host.
///
/// Must be the first call in `main`, before any thread starts.
pub fn act_by_name() -> Option<ExitCode> {
    let exe = env::current_exe().ok()?;
    match exe.file_name()?.to_str()? {
        "probe" | "ping" => Some(main()),
        "enter" => Some(enter()),
        _ => None,
    }
}

/// Does the work of `weft lab exec`, for the arguments `LAB HOST COMMAND..`.
fn enter() -> ExitCode {
    let arguments: Vec<OsString> = env::args_os().skip(1).collect();
    let [lab, host, command @ ..] = arguments.as_slice() else {
        return ExitCode::FAILURE;
    };
    let ran = weft_lab::exec(&lab.to_string_lossy(), &host.to_string_lossy(), command);
    ran.unwrap_or_else(|error| {
        eprintln!("weft: {error}");
        ExitCode::FAILURE
    })
}

/// Runs the command in the arguments.
fn main() -> ExitCode {
    let args: Vec<String> = env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match dispatch(&args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("probe: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn dispatch(args: &[&str]) -> Result<()> {
    match args {
        ["capture", interface, port] => crate::capture::main(interface, port.parse()?),
        ["wiretap", interface, patterns @ ..] => crate::wiretap::main(interface, patterns),
        ["send-frames", interface] => crate::forge::main(interface),
        ["hear", port] => crate::forge::hear(port.parse()?),
        ["say", to, port, text] => crate::forge::say(to, port.parse()?, text.as_bytes()),
        ["say-bytes", to, port, hex] => {
            crate::forge::say(to, port.parse()?, &crate::forge::unhex(hex))
        }
        // Arguments of ping(8), for the link named `ping`.
        ["-c", count, host] => crate::ping::main(count.parse()?, host),
        ["flip", path, offset] => crate::harm::flip(path, offset.parse()?),
        ["dead-socket", path] => crate::harm::dead_socket(path),
        ["foreign-server", path, greeting] => crate::harm::foreign_server(path, greeting),
        ["tell-signals", ready] => crate::signals::main(ready),
        ["junk", target] => crate::junk::main(target),
        ["rogue", target, identity, shape] => crate::rogue::main(target, identity, shape),
        ["tcp-serve", address] => crate::traffic::serve(address, 1),
        ["tcp-serve", address, streams] => crate::traffic::serve(address, streams.parse()?),
        ["tcp-send", address, seconds] => crate::traffic::send(address, seconds.parse()?, 1),
        ["tcp-send", address, seconds, streams] => {
            crate::traffic::send(address, seconds.parse()?, streams.parse()?)
        }
        ["bind", "tcp", address] => keep_open(TcpListener::bind(address)?),
        ["bind", "udp", address] => keep_open(UdpSocket::bind(address)?),
        ["echo-when-told", to] => crate::echo::when_told(to),
        ["serve", name, port] => {
            let (name, port) = ((*name).to_owned(), port.parse()?);
            weft_lab::serve(&ServeSpec { name, port }).map(drop)
        }
        ["serve-proxied", name, port] => crate::backend::serve_proxied(name, port.parse()?),
        ["destination", to, port] => crate::backend::destination(to, port.parse()?),
        ["bulk", to, port, length] => crate::backend::bulk(to, port.parse()?, length.parse()?),
        ["flood", to, port] => crate::backend::flood(to, port.parse()?),
        ["ask", protocol, to, port, times] => {
            crate::backend::ask(protocol, to, port.parse()?, times.parse()?)
        }
        ["ask-until-told", to, port, interval_us] => {
            crate::backend::ask_until_told(to, port.parse()?, interval_us.parse()?)
        }
        ["ask-from", to, port, times, first, addresses, first_port] => {
            let to = SocketAddr::new(to.parse()?, port.parse()?);
            let (times, addresses) = (times.parse()?, addresses.parse()?);
            let (first, first_port) = (first.parse()?, first_port.parse()?);
            crate::backend::ask_from(to, times, first, addresses, first_port)
        }
        ["load", protocol, to, port, per_second, from] => {
            let to = SocketAddr::new(to.parse()?, port.parse()?);
            crate::backend::load(protocol, to, per_second.parse()?, from.parse()?)
        }
        ["outage", to, port] => {
            crate::floating::outage(SocketAddr::new(to.parse()?, port.parse()?))
        }
        ["burst", to, count, length, flows] => {
            crate::burst::send(to.parse()?, count.parse()?, length.parse()?, flows.parse()?)
        }
        ["count", port] => crate::burst::count(port.parse()?),
        ["marker", args @ ..] => crate::marker::main(args),
        ["reach"] => crate::reach::main(),
        ["serve-all", name] => crate::reach::serve(name),
        ["push", port] => crate::reach::push(port.parse()?),
        ["pull", to, port] => crate::reach::pull(to, port.parse()?),
        ["knock", to, port] => crate::backend::knock(to, port.parse()?),
        ["hold", to, port] => crate::backend::hold(to, port.parse()?),
        ["hold-many", to, port, count] => {
            crate::backend::hold_many(to, port.parse()?, count.parse()?)
        }
        ["hold-udp", to, port] => crate::backend::hold_udp(to, port.parse()?),
        ["flows", port] => crate::flows::list(port.parse()?),
        ["flows-idle", port, seconds] => crate::flows::idle(port.parse()?, seconds.parse()?),
        ["watch-neighbours"] => crate::neighbours::main(),
        ["ghost", dir, address, manager, token, network, count] => {
            crate::ghost::main(dir, address, manager, token, [network, count])
        }
        ["crowd", dir, address, manager, token, count] => {
            crate::crowd::main(dir, address, manager, token, count)
        }
        _ => bail!("unknown: {args:?}"),
    }
}

/// Keeps a socket open until the process is killed.
fn keep_open<S>(_socket: S) -> ! {
    loop {
        std::thread::park();
    }
}
