//! Tests of decoders, and of the planner with the real state machine.

mod beside;
mod changed_mounts;
mod data_simulation;
mod decoding;
mod directories;
mod disk;
mod drains;
mod endings;
mod faults;
mod images;
mod machine;
mod placement;
mod reach;
mod releases;
mod replicas;
mod siblings;
mod simulation;
mod slot_simulation;
mod state;
mod storage;
mod updates;
mod upkeep;
mod volumes;
mod world;
