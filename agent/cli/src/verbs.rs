//! Subcommands that send requests to the agent: one function per subcommand, writing to `out`.

mod archive;
mod ca;
pub(crate) mod capture;
mod cluster;
pub(crate) mod container;
mod drain;
mod each;
mod encryption;
mod endpoint;
mod floating_ip;
mod flows;
pub(crate) mod lab;
mod network;
mod node;
pub(crate) mod policy;
mod read;
mod rebalance;
mod recovery;
mod service;
mod settle;
mod status;
pub(crate) mod trace;
mod transfer;
mod ui;
mod unlock;
mod volume;
mod watch;

use std::io::Write;

use weft_api::client::Client;
use weft_api::exit::CliError;

use crate::args::{EndpointCommand, NetworkCommand, Verb};

/// Runs a subcommand that sends requests to the agent.
pub(super) async fn run(verb: Verb, client: &Client, out: &mut dyn Write) -> Result<(), CliError> {
    match verb {
        Verb::Init(args) if args.force_new_cluster => {
            recovery::take_over(client, args.address.place, out).await
        }
        Verb::Backup(args) => recovery::backup(client, args, out).await,
        Verb::Restore(args) => recovery::restore(client, args, out).await,
        Verb::Settle(args) => settle::settle(client, args, out).await,
        Verb::Init(args) => cluster::init(client, args, out).await,
        Verb::Join(args) => cluster::join(client, args, out).await,
        Verb::Leave(args) => cluster::leave(client, args, out).await,
        Verb::Rejoin => recovery::rejoin(client, out).await,
        Verb::Token(args) => cluster::token(client, args, out).await,
        Verb::Unlock => unlock::unlock(client, out).await,
        Verb::Encryption(args) => encryption::encryption(client, args, out).await,
        Verb::UnlockKey(args) => unlock::unlock_key(client, args, out).await,
        Verb::Ca(args) => ca::ca(client, args, out).await,
        Verb::Node(command) => node::run(client, command, out).await,
        Verb::Network(NetworkCommand::Create(args)) => network::create(client, args, out).await,
        Verb::Network(NetworkCommand::Ls(args)) => read::many(client.networks().await?, args, out),
        Verb::Network(NetworkCommand::Inspect { network, read }) => {
            network::inspect(&client.network(&network).await?, read, out)
        }
        Verb::Network(NetworkCommand::Update(args)) => network::update(client, args, out).await,
        Verb::Network(NetworkCommand::Cni { network, file }) => {
            network::cni(client, &network, file.as_deref(), out).await
        }
        Verb::Network(NetworkCommand::Rm { networks }) => {
            network::remove(client, networks, out).await
        }
        Verb::Attach(args) => endpoint::attach(client, args, out).await,
        Verb::Detach(args) => endpoint::detach(client, args, out).await,
        Verb::Endpoint(EndpointCommand::Ls(args)) => {
            read::many(client.endpoints().await?, args, out)
        }
        Verb::Endpoint(EndpointCommand::Inspect { endpoint, read }) => {
            read::one(&client.endpoint(&endpoint).await?, read, out)
        }
        Verb::Endpoint(EndpointCommand::Update(args)) => endpoint::update(client, args, out).await,
        Verb::Service(command) => service::run(client, command, out).await,
        Verb::FloatingIp(command) => floating_ip::run(client, command, out).await,
        Verb::Volume(command) => volume::run(client, command, out).await,
        Verb::Status(args) => status::status(client, args, out).await,
        Verb::Doctor(args) => crate::doctor::run(client, args, out).await,
        Verb::Bootstrap(args) => crate::fleet::bootstrap(args, out).await,
        Verb::Migrate(args) => crate::migrate::run(client, args, out).await,
        Verb::Upgrade(args) => crate::fleet::upgrade(client, args, out).await,
        Verb::Wait(args) => watch::wait(client, args).await,
        Verb::Flows(args) => flows::run(client, args, out).await,
        Verb::Capture(args) => capture::run(client, args, out).await,
        Verb::Ui(args) => ui::run(client, args, out).await,
        Verb::Events(args) => watch::events(client, args, out).await,
        Verb::Agent(_)
        | Verb::Dataplane(_)
        | Verb::Run(_)
        | Verb::Exec(_)
        | Verb::Trace(_)
        | Verb::Policy(_)
        | Verb::Lab(_)
        | Verb::Cni
        | Verb::Netavark(_)
        | Verb::Completions { .. }
        | Verb::Install(_)
        | Verb::Uninstall(_)
        | Verb::Man(_)
        | Verb::Version
        | Verb::Internal(_) => Err(CliError::failed(
            "this command does not use the agent's API",
        )),
    }
}
