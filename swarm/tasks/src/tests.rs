//! Tests of decoders, and of the planner with the real state machine.

mod decoding;
mod placement;
mod simulation;
mod state;
mod updates;
mod world;
