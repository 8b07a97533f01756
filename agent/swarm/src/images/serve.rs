//! Sends an image to another node.

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tracing::info;
use weft_engine::objects::Image;
use weft_model::NodeId;
use weft_model::workload::Layer;
use weft_tasks::image::{ImageKey, fits};
use weft_tasks::short_line;

use super::export::Export;
use super::supply::{self, Supply};
use super::{Content, Description, Failure, Parts, Refusal, Request, Verdict, WINDOW, local};
use crate::backend::Frames;
use crate::feed::{self, ImageQuestion};
use crate::pipe::{FRAME_BYTES, Pipe, Writer};
use crate::shared::Shared;

/// Time after which a receiver that reads nothing loses its place.
const UNREAD: Duration = Duration::from_mins(2);
/// Files in one request. Docker stacks at most 125 layers, and containerd 500.
const FILES: usize = 1024;

/// The content of an answer.
enum Source {
    Files(Supply),
    /// All of `docker save`, with its turn.
    Export(Box<Image>, OwnedSemaphorePermit),
    Description(Description),
}

pub(crate) fn serve(
    shared: Arc<Shared>,
    caller: NodeId,
    request: Request,
    incoming: Frames,
) -> Frames {
    Pipe::accept(incoming, WINDOW, move |mut pipe| async move {
        match answer(&shared, caller, &request, &mut pipe.writer).await {
            Ok(()) => pipe.writer.finish().await,
            // The caller sees a cut, and turns to another node.
            Err(error) => info!(%error, image = request.key.name, "cannot send an image"),
        }
    })
}

async fn answer(
    shared: &Shared,
    caller: NodeId,
    request: &Request,
    writer: &mut Writer,
) -> Result<(), Failure> {
    let (source, _place) = match admit(shared, caller, request).await {
        Ok(admitted) => admitted,
        Err(Failure::Refusal(refusal)) => return tell(writer, Err(refusal)).await,
        Err(other) => return tell(writer, Err(Refusal::Other(other.to_string()))).await,
    };
    let size = match &source {
        Source::Files(supply) => supply.bytes(),
        Source::Export(image, _) => image.size,
        Source::Description(description) => description.pin.bytes,
    };
    if matches!(&request.content, Content::Files(order) if size > order.room) {
        return tell(writer, Err(Refusal::TooLarge(size))).await;
    }
    tell(writer, Ok(size)).await?;
    match source {
        Source::Files(supply) => send(writer, supply.archive()).await,
        Source::Export(image, turn) => send(writer, Export::begin(shared, &image.id, turn)).await,
        Source::Description(description) => write(writer, &feed::encode(&description)?).await,
    }
}

/// Returns the content, and a place among the transfers.
async fn admit(
    shared: &Shared,
    caller: NodeId,
    request: &Request,
) -> Result<(Source, OwnedSemaphorePermit), Failure> {
    let Request { key, content } = request;
    let wanted = match content {
        Content::Files(order) if order.files.len() > FILES => {
            let count = order.files.len();
            return Err(
                format!("the image has {count} layers; at most {FILES} are accepted").into(),
            );
        }
        Content::Files(order) => Some(&order.files[..]),
        Content::Archive | Content::Description => None,
    };
    let copy = Supply::of_files(shared, key.digest, wanted).await;
    if copy.is_complete && *content != Content::Description {
        return Ok((Source::Files(copy), authorise(shared, caller, key).await?));
    }
    let found = shared
        .unless_hung(local::look_up(shared, key, Some(key.digest)))
        .await?;
    let (_, image) = found.ok_or(Failure::Refusal(Refusal::Lacks))?;
    let place = authorise(shared, caller, key).await?;
    if *content == Content::Description {
        return Ok((describe(shared, &image).await?, place));
    }
    if let Some(wanted) = wanted
        && let Some(supply) = pick(shared, key, &image, wanted).await?
    {
        return Ok((Source::Files(supply), place));
    }
    let turn = take(&shared.transfers.export)?;
    supply::check_export(shared, &image, 0).await?;
    Ok((Source::Export(Box::new(image), turn), place))
}

/// The managers authorise the tag. Any image that a key leads to has the digest in that tag.
async fn authorise(
    shared: &Shared,
    caller: NodeId,
    key: &ImageKey,
) -> Result<OwnedSemaphorePermit, Failure> {
    let place = take(&shared.transfers.sends)?;
    let question = ImageQuestion::MayReceive(caller, key.tag());
    if !feed::ask_about_image::<bool>(shared, &question).await? {
        return Err("it sends a node only the images of its tasks"
            .to_owned()
            .into());
    }
    Ok(place)
}

fn take(places: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, Failure> {
    let place = places.clone().try_acquire_owned();
    place.map_err(|_| Failure::Refusal(Refusal::Busy))
}

async fn describe(shared: &Shared, image: &Image) -> Result<Source, Failure> {
    let local::Described { pins, documents } =
        shared.unless_hung(local::describe(shared, image)).await?;
    let pin = pins
        .into_iter()
        .find(|pin| fits(&pin.architecture, &image.architecture));
    let pin = pin.ok_or(Failure::Refusal(Refusal::Lacks))?;
    Ok(Source::Description(Description { pin, documents }))
}

/// Finds single files of an image in Docker. Returns `None` if the whole archive must serve.
async fn pick(
    shared: &Shared,
    key: &ImageKey,
    image: &Image,
    wanted: &[Layer],
) -> Result<Option<Supply>, Failure> {
    let Ok(described) = local::describe(shared, image).await else {
        return Ok(None);
    };
    let own = Vec::from_iter(described.pins.iter().flat_map(|pin| pin.files_above(0)));
    // containerd would supply the files of any image.
    let permitted = wanted.iter().map(|file| {
        let same = own.iter().find(|it| it.diff_id == file.diff_id)?;
        Some(if same == file {
            *file
        } else {
            Layer::plain(file.diff_id)
        })
    });
    let Some(wanted) = permitted.collect::<Option<Vec<_>>>() else {
        return Ok(None);
    };
    if image.is_in_containerd() {
        let supply = Supply::of_containerd(shared.engine.content_store().await?, &wanted).await?;
        if !supply.is_complete {
            return Err("it has some layers only with another compression"
                .to_owned()
                .into());
        }
        return Ok(Some(supply));
    }
    if wanted.len() == own.len() {
        return Ok(None);
    }
    let turn = take(&shared.transfers.export)?;
    supply::check_export(shared, image, 0).await?;
    shared.transfers.note_use_of_files(key.digest);
    match supply::extract(shared, image, wanted.clone(), key.digest, turn).await {
        Ok(()) => Ok(Some(
            Supply::of_files(shared, key.digest, Some(&wanted)).await,
        )),
        Err(Failure::Here(_)) => {
            // The whole archive needs no room among weft's files, but Docker must first finish this one.
            drop(shared.transfers.export.acquire().await);
            Ok(None)
        }
        Err(failure) => Err(failure),
    }
}

/// The verdict must fit into one frame.
async fn tell(writer: &mut Writer, mut verdict: Verdict) -> Result<(), Failure> {
    if let Err(Refusal::Other(why)) = &mut verdict {
        *why = short_line(why);
    }
    write(writer, &feed::encode(&verdict)?).await
}

async fn send(writer: &mut Writer, mut archive: Parts<'_>) -> Result<(), Failure> {
    let mut batch = Vec::new();
    while let Some(part) = archive.try_next().await? {
        // Docker sends small parts, and each frame costs an acknowledgement.
        if batch.len() + part.len() > FRAME_BYTES {
            write(writer, &batch).await?;
            batch.clear();
        }
        batch.extend_from_slice(&part);
    }
    write(writer, &batch).await
}

async fn write(writer: &mut Writer, bytes: &[u8]) -> Result<(), Failure> {
    match timeout(UNREAD, writer.write(bytes)).await {
        Ok(Ok(())) => Ok(()),
        _ => Err("its receiver has stopped reading".to_owned().into()),
    }
}
