//! Subscribes to the runtime's container events.
//!
//! An event only says which container to inspect. The state itself is always read through CRI.

use containerd_client::events::{TaskExit, TaskOom};
use containerd_client::services::v1::SubscribeRequest;
use containerd_client::services::v1::events_client::EventsClient;
use futures::future::ready;
use futures::stream::{BoxStream, StreamExt};
use prost::Message;
use tonic::Streaming;

use crate::client::Client;
use crate::events::{Event, EventSource};
use crate::v1::{ContainerEventType, GetEventsRequest};

/// The containerd namespace CRI keeps everything in.
pub(crate) const CRI_NAMESPACE: &str = "k8s.io";

/// Subscribes to events. The stream ends with the connection, and the caller must then resubscribe. A runtime may not
/// respond until its first event.
pub async fn subscribe(client: &Client, source: EventSource) -> Result<BoxStream<'static, Event>, tonic::Status> {
    if let Some(fake) = &client.fake {
        return fake.subscribe(source);
    }
    if source == EventSource::Cri {
        let stream = client.runtime.clone().get_container_events(GetEventsRequest {}).await?;
        return Ok(filter_events(stream.into_inner(), |event| {
            let has_stopped = event.container_event_type() == ContainerEventType::ContainerStoppedEvent;
            has_stopped.then_some(Event::Exited { id: event.container_id })
        }));
    }
    let filters = ["/tasks/exit", "/tasks/oom"]
        .map(|topic| format!("topic==\"{topic}\",namespace==\"{CRI_NAMESPACE}\""))
        .to_vec();
    let stream = EventsClient::new(client.channel()).subscribe(SubscribeRequest { filters }).await?;
    Ok(filter_events(stream.into_inner(), |envelope| decode(&envelope.topic, &envelope.event?.value)))
}

fn filter_events<T: Send + 'static>(stream: Streaming<T>, read: fn(T) -> Option<Event>) -> BoxStream<'static, Event> {
    stream.take_while(|item| ready(item.is_ok())).filter_map(move |item| ready(item.ok().and_then(read))).boxed()
}

/// Decodes a containerd event. Exits of exec processes are ignored; only a container's init process counts.
fn decode(topic: &str, body: &[u8]) -> Option<Event> {
    match topic {
        "/tasks/exit" => {
            let exit = TaskExit::decode(body).ok()?;
            (exit.id == exit.container_id).then_some(Event::Exited { id: exit.container_id })
        }
        "/tasks/oom" => Some(Event::OutOfMemory { id: TaskOom::decode(body).ok()?.container_id }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_init_process_counts() {
        let check = |topic: &str, container: &str, process: &str, expected: Option<Event>| {
            let exit = TaskExit { container_id: container.into(), id: process.into(), ..TaskExit::default() };
            assert_eq!(decode(topic, &exit.encode_to_vec()), expected, "{topic} {process}");
        };
        check("/tasks/exit", "a", "a", Some(Event::Exited { id: "a".into() }));
        check("/tasks/exit", "a", "exec-1", None);
        check("/tasks/oom", "a", "", Some(Event::OutOfMemory { id: "a".into() }));
        check("/tasks/start", "a", "a", None);
    }
}
