//! Reads `/proc/net/tcp` and its siblings, which exist also where the kernel lacks `sock_diag` for a protocol.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use netlink_packet_sock_diag::constants::{IPPROTO_TCP, IPPROTO_UDP, TCP_LISTEN};
use netlink_packet_sock_diag::inet::StateFlags;

use super::ListeningSocket;

/// Lists the sockets in these states from the tables of a process, such as `/proc/1`.
pub(super) fn read(
    process: &Path,
    protocol: u8,
    states: &StateFlags,
) -> io::Result<Vec<ListeningSocket>> {
    let name = match protocol {
        IPPROTO_TCP => "tcp",
        IPPROTO_UDP => "udp",
        _ => return Err(ErrorKind::Unsupported.into()),
    };
    let open = |suffix| File::open(process.join(format!("net/{name}{suffix}"))).map(BufReader::new);
    let mut found = parse(open("")?, states)?;
    match open("6") {
        Ok(table) => found.extend(parse(table, states)?),
        // The kernel has no IPv6.
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    Ok(found)
}

fn parse(table: impl BufRead, states: &StateFlags) -> io::Result<Vec<ListeningSocket>> {
    let mut found = Vec::new();
    // The first line has the titles.
    for line in table.lines().skip(1) {
        let row = Row::parse(&line?).ok_or(ErrorKind::InvalidData)?;
        // TCP's listeners come first, and very many connections may follow.
        if *states == StateFlags::LISTEN && row.state != TCP_LISTEN {
            break;
        }
        if states
            .bits()
            .checked_shr(row.state.into())
            .is_some_and(|bits| bits & 1 == 1)
        {
            found.push(row.socket);
        }
    }
    Ok(found)
}

#[derive(Debug, PartialEq, Eq)]
struct Row {
    socket: ListeningSocket,
    /// As in net/tcp_states.h.
    state: u8,
}

impl Row {
    /// Parses a line such as `  0: 0100007F:1F90 00000000:0000 0A ...`. Address, port and state are hexadecimal. Each
    /// 32-bit word of the address is in host byte order.
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split_whitespace();
        let (address, port) = fields.nth(1)?.split_once(':')?;
        let state = u8::from_str_radix(fields.nth(1)?, 16).ok()?;
        // Skips queues, timer, retransmissions, user and timeout.
        let inode = fields.nth(5).and_then(|inode| inode.parse().ok());
        let socket = ListeningSocket {
            address: SocketAddr::new(hex_address(address)?, u16::from_str_radix(port, 16).ok()?),
            inode: inode.unwrap_or_default(),
            // The tables do not show it.
            v6_only: false,
        };
        Some(Self { socket, state })
    }
}

fn hex_address(text: &str) -> Option<IpAddr> {
    let hex = |digits: &str| digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    let number = |digits| u32::from_str_radix(digits, 16).ok();
    if !hex(text) {
        return None;
    }
    match text.len() {
        8 => Some(Ipv4Addr::from(number(text)?.to_ne_bytes()).into()),
        32 => {
            let mut bytes = [0; 16];
            for (index, word) in bytes.chunks_mut(4).enumerate() {
                word.copy_from_slice(&number(text.get(8 * index..8 * index + 8)?)?.to_ne_bytes());
            }
            Some(Ipv6Addr::from(bytes).into())
        }
        _ => None,
    }
}

#[cfg(test)]
#[cfg(target_endian = "little")]
mod tests {
    use super::*;

    const TCP: &str = "\
  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 1 1
   1: 00000000:0016 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 2 1
   2: 0100007F:1F91 0100007F:C350 01 00000000:00000000 00:00000000 00000000     0        0 3 1
";
    const UDP6: &str = "\
  sl  local_address                         remote_address                        st tx_queue
  10: 00000000000000000000000000000000:0035 00000000000000000000000000000000:0000 07 00000000:00
  11: B80D0120000000000000000001000000:0043 00000000000000000000000000000000:0000 07 00000000:00
  12: 0000000000000000FFFF0000010200C0:0044 00000000000000000000000000000000:0000 07 00000000:00
  13: 00000000000000000000000001000000:0045 00000000000000000000000001000000:0035 01 00000000:00
";

    fn listed(table: &str, states: StateFlags) -> Vec<String> {
        let sockets = parse(table.as_bytes(), &states).unwrap().into_iter();
        sockets
            .map(|socket| format!("{} {}", socket.address, socket.inode))
            .collect()
    }

    #[test]
    fn kernel_socket_tables_are_parsed() {
        assert_eq!(
            listed(TCP, StateFlags::LISTEN),
            ["127.0.0.1:8080 1", "0.0.0.0:22 2"]
        );
        assert_eq!(listed(TCP, StateFlags::all()).len(), 3);
        assert_eq!(
            listed(UDP6, StateFlags::CLOSE),
            ["[::]:53 0", "[2001:db8::1]:67 0", "[::ffff:192.0.2.1]:68 0"]
        );
    }

    #[test]
    fn invalid_line_is_an_error() {
        for line in [
            "",
            "0:",
            "0: 00:1 x 0A",
            "0: +0000000:1 x 0A",
            "0: 0100007F 0 0A",
            "0: zz:1F90 0 0A",
        ] {
            assert_eq!(Row::parse(line), None, "{line}");
        }
        assert!(parse(&b"titles\n0:\n"[..], &StateFlags::LISTEN).is_err());
    }
}
