//! Opens devices and sockets, or takes over those from another process.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::datapath::{DeviceForm, PathSpec};
use crate::offload::outer::Wrapper;
use crate::offload::{self, MergeConfig};

use super::engine::DeviceQueues;
use super::hand_over::HandedOver;
use super::ports::PortSet;
use super::probe;
use super::receive::RECEIVE_BUFFER;
use super::tables::DatapathTables;
use super::tap::{PORT_LAYOUT, Tap};
use super::{PathError, StartError};
use crate::socket::EspSocket;

/// Source MAC address of frames to the kernel: locally administered, and not the TAP's.
const PEER_MAC: [u8; 6] = [0x02, 0x77, 0x66, 0xff, 0xff, 0xff];

/// Resources of all threads.
pub(super) struct EngineResources {
    pub(super) tables: DatapathTables,
    /// One pair per thread.
    pub(super) pairs: Vec<(DeviceQueues, Arc<EspSocket>)>,
    /// Configuration for merging packets.
    pub(super) config: MergeConfig,
}

impl EngineResources {
    /// Opens the resources of a new path with `threads` threads. Ports are opened later.
    pub(super) fn open(spec: &PathSpec, threads: usize) -> Result<Self, StartError> {
        let mut tables = DatapathTables::new(spec);
        let mut taps = Vec::new();
        match spec.form {
            DeviceForm::Vxlan => {
                probe::probe().map_err(StartError::Probe)?;
                let opened = Tap::open(threads);
                taps = opened.map_err(|(step, source)| StartError::Tap { step, source })?;
            }
            DeviceForm::Port => {
                let udp = probe::probe_port().map_err(StartError::Port)?;
                tables.ports = PortSet::new(threads, udp).map_err(StartError::Thread)?;
            }
        }
        let local = SocketAddr::new(spec.local, spec.esp_port);
        let sockets = EspSocket::open(local, threads, RECEIVE_BUFFER);
        let sockets = sockets.map_err(|source| StartError::Socket { local, source })?;
        Self::of(spec, tables, taps, sockets)
    }

    /// Takes over the resources of another process. The specifications of its ports are set later.
    pub(super) fn adopt(spec: &PathSpec, from: HandedOver) -> Result<Self, StartError> {
        let HandedOver { mut state, mut fds } = from;
        let second = state.has_second.then(|| fds.pop()).flatten();
        let per_thread = state.fds_per_thread();
        let threads = fds.len() / per_thread;
        let (form, carried, udp) = (state.form(), std::mem::take(&mut state.ports), state.udp);
        let mut tables = state.into_tables().map_err(StartError::HandOver)?;
        tables.want(spec, 0).map_err(StartError::HandOver)?;
        // Without it, the first specification opens a new one.
        tables.second = second
            .and_then(|fd| EspSocket::adopt(fd, RECEIVE_BUFFER).ok())
            .map(Arc::new);
        if fds.is_empty() || fds.len() != threads * per_thread {
            return Err(StartError::HandOver(PathError::BadState));
        }
        let mut fds = fds.into_iter();
        let mut taps = Vec::new();
        match form {
            DeviceForm::Vxlan => {
                let adopted: io::Result<_> = fds.by_ref().take(threads).map(Tap::adopt).collect();
                taps = adopted.map_err(|source| StartError::Tap {
                    step: "adopt the device of the previous process",
                    source,
                })?;
            }
            DeviceForm::Port => {
                let adopted = PortSet::adopt(carried, udp, threads, &mut fds);
                tables.ports = adopted.map_err(StartError::Thread)?;
            }
        }
        let sockets: io::Result<_> = fds.map(|fd| EspSocket::adopt(fd, RECEIVE_BUFFER)).collect();
        let sockets = sockets.map_err(|source: io::Error| StartError::Socket {
            local: SocketAddr::new(spec.local, spec.esp_port),
            source,
        })?;
        Self::of(spec, tables, taps, sockets)
    }

    fn of(
        spec: &PathSpec,
        tables: DatapathTables,
        taps: Vec<Tap>,
        sockets: Vec<EspSocket>,
    ) -> Result<Self, StartError> {
        let (form, udp) = match taps.first() {
            Some(tap) => {
                let mac = tap.hardware_address();
                let wrapper = Wrapper {
                    source_mac: PEER_MAC,
                    mac: mac.map_err(|source| StartError::Tap {
                        step: "read the device's address",
                        source,
                    })?,
                    local: spec.local,
                };
                (offload::MergedHeaders::Tunnel(wrapper), true)
            }
            None => (
                offload::MergedHeaders::Frame(PORT_LAYOUT),
                tables.ports.takes_udp(),
            ),
        };
        let config = MergeConfig {
            form,
            tcp: true,
            udp,
        };
        let mut sources: Vec<_> = taps.into_iter().map(DeviceQueues::Tunnel).collect();
        if sources.is_empty() {
            let of_ports = (0..sockets.len()).filter_map(|thread| {
                let poll = tables.ports.poll(thread)?;
                Some(DeviceQueues::Ports { thread, poll })
            });
            sources.extend(of_ports);
        }
        Ok(Self {
            pairs: sources
                .into_iter()
                .zip(sockets.into_iter().map(Arc::new))
                .collect(),
            tables,
            config,
        })
    }
}
