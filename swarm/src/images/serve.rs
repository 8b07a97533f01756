//! Sends an image to another node.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tracing::info;
use weft_engine::EngineError;
use weft_engine::objects::Image;
use weft_model::NodeId;
use weft_tasks::image::ImageKey;
use weft_tasks::short_line;

use super::export::Export;
use super::{Content, Refusal, Request, Verdict, WINDOW, local};
use crate::backend::Frames;
use crate::feed::{self, ImageQuestion};
use crate::pipe::{FRAME_BYTES, Pipe, Writer};
use crate::shared::Shared;

/// Time after which a receiver that reads nothing loses its place.
const UNREAD: Duration = Duration::from_mins(2);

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
) -> Result<(), String> {
    let (image, place) = match admit(shared, caller, &request.key).await {
        Ok(admitted) => admitted,
        Err(refusal) => return write(writer, &feed::encode(&Verdict::Err(refusal))?).await,
    };
    write(writer, &feed::encode(&Verdict::Ok(image.size))?).await?;
    if request.content == Content::Description {
        let description = shared.unless_hung(local::describe(shared, &image)).await;
        let description = description.map_err(|error| error.to_string())?;
        return write(writer, &feed::encode(&description)?).await;
    }
    let (mut archive, mut batch) = (Export::begin(shared, &image.id, place), Vec::new());
    loop {
        let next = shared.unless_hung(archive.next()).await;
        let Some(part) = next.map_err(|error| error.to_string())? else {
            return write(writer, &batch).await;
        };
        // Docker sends small parts, and each frame costs an acknowledgement.
        if batch.len() + part.len() > FRAME_BYTES {
            write(writer, &batch).await?;
            batch.clear();
        }
        batch.extend_from_slice(&part);
    }
}

/// Returns the image, and a place among the transfers.
async fn admit(
    shared: &Shared,
    caller: NodeId,
    key: &ImageKey,
) -> Result<(Image, OwnedSemaphorePermit), Refusal> {
    let other = |why: String| Refusal::Other(short_line(&why));
    let found = shared.unless_hung(look_up(shared, key)).await;
    let image = found
        .map_err(|error| other(error.to_string()))?
        .ok_or(Refusal::Lacks)?;
    let place = shared
        .transfers
        .sends
        .clone()
        .try_acquire_owned()
        .map_err(|_| Refusal::Busy)?;
    let question = ImageQuestion::MayReceive(caller, key.tag());
    if !feed::ask_about_image::<bool>(shared, &question)
        .await
        .map_err(other)?
    {
        return Err(other(
            "it sends a node only the images of its tasks".to_owned(),
        ));
    }
    Ok((image, place))
}

/// The managers authorise the tag. The name is used only if it contains the same digest.
async fn look_up(shared: &Shared, key: &ImageKey) -> Result<Option<Image>, EngineError> {
    if key.is_from_registry()
        && let Some(image) = shared.engine.image(&key.name).await?
    {
        return Ok(Some(image));
    }
    let mut tagged = local::tagged(shared, key).await?.into_iter();
    Ok(tagged.next().map(|(_, image)| image))
}

async fn write(writer: &mut Writer, bytes: &[u8]) -> Result<(), String> {
    match timeout(UNREAD, writer.write(bytes)).await {
        Ok(Ok(())) => Ok(()),
        _ => Err("its receiver has stopped reading".to_owned()),
    }
}
