use std::io::Write;
use std::path::absolute;

use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_api::types::{AttachRequest, EndpointUpdateRequest, Kind};

use super::read;
use crate::args::{AttachArgs, DetachArgs, EndpointUpdateArgs, Format};

pub(super) async fn attach(
    client: &Client,
    args: AttachArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let request = AttachRequest {
        container: None,
        pid: args.pid(),
        netns: args.netns().map(absolute).transpose()?,
        network: args.network,
        name: args.name,
        ip: args.ip,
        ip6: args.ip6,
        mac: args.mac,
        ifname: args.ifname,
        aliases: args.alias,
        service: args.service,
        weight: args.weight,
        labels: args.label.into_iter().collect(),
        kind: Kind::Attached,
        publish: None,
    };
    let endpoint = client.attach(&request).await?;
    if args.read.quiet {
        writeln!(out, "{}", endpoint.id)?;
    } else if args.read.format == Format::Json {
        read::json(&endpoint, out)?;
    } else {
        let addresses = endpoint.address_text();
        writeln!(out, "{} {} {addresses}", endpoint.id, endpoint.name)?;
    }
    Ok(())
}

pub(super) async fn update(
    client: &Client,
    args: EndpointUpdateArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let request = EndpointUpdateRequest {
        name: args.name,
        aliases_add: args.alias_add,
        aliases_rm: args.alias_rm,
        labels_add: args.label_add.into_iter().collect(),
        labels_rm: args.label_rm,
        service: args.service,
        service_rm: args.no_service,
        weight: args.weight,
    };
    if request == EndpointUpdateRequest::default() {
        return Err(CliError::usage(
            "nothing to change; give at least one flag, see 'weft endpoint update --help'",
        ));
    }
    let endpoint = client.endpoint_update(&args.endpoint, &request).await?;
    writeln!(out, "{}", endpoint.id)?;
    Ok(())
}

pub(super) async fn detach(
    client: &Client,
    args: DetachArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let endpoint = client.detach(&args.endpoint, args.force).await?;
    writeln!(out, "{}", endpoint.id)?;
    Ok(())
}
