//! Lets a test replace the container runtime with an in-process one, without a socket or encoding.

use std::any::Any;

use futures::future::BoxFuture;
use futures::stream::BoxStream;

use crate::events::{Event, EventSource};

/// A request or response type of the `v1` module.
pub type Message = Box<dyn Any + Send>;

/// The runtime behind a client made with `Client::fake`.
pub trait FakeRuntime: Send + Sync {
    /// Answers a call. `name` is the name of the client's method, and the response must have that call's type.
    fn call(&self, name: &'static str, request: Message) -> BoxFuture<'static, tonic::Result<Message>>;

    /// Opens a stream of container events.
    fn subscribe(&self, source: EventSource) -> tonic::Result<BoxStream<'static, Event>>;
}
