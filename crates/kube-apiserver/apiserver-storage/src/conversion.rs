//! Converts objects between their storage version and the version that a client uses. Most conversions rename the
//! version or call a function. If a webhook is needed, all objects of a response are sent to it together.

use std::sync::Arc;

use api::ApiError;
use apiserver_model::catalog::Kind;
use apiserver_model::object;
use apiserver_model::webhook::WebhookTransport;
use bytes::Bytes;
use serde_json::Value;

use crate::cache::{Entry, Event};

/// Converts a stored object to the version of `kind`.
pub async fn served(api: &dyn WebhookTransport, kind: &Kind, stored: Value) -> Result<Value, ApiError> {
    if kind.converter.is_none() {
        return Ok(kind.served(stored));
    }
    let mut one = vec![stored];
    convert(api, kind, &mut one).await?;
    Ok(one.remove(0))
}

/// Converts stored objects to the version of `kind`.
pub async fn all_to_served_version(
    api: &dyn WebhookTransport,
    kind: &Kind,
    mut objects: Vec<Value>,
) -> Result<Vec<Value>, ApiError> {
    if kind.converter.is_none() {
        return Ok(objects.into_iter().map(|stored| kind.served(stored)).collect());
    }
    convert(api, kind, &mut objects).await?;
    Ok(objects)
}

pub async fn to_storage(api: &dyn WebhookTransport, kind: &Kind, object: Value) -> Result<Value, ApiError> {
    match &kind.converter {
        Some(_) => served(api, kind.storage_kind(), object).await,
        None => Ok(kind.to_storage(object)),
    }
}

/// Converts an object from one served version to another.
pub async fn between_versions(
    api: &dyn WebhookTransport,
    from: &Kind,
    to: &Kind,
    object: Value,
) -> Result<Value, ApiError> {
    match &to.converter {
        Some(_) => served(api, to, object).await,
        None => Ok(to.served(from.to_storage(object))),
    }
}

/// Converts an encoded stored object to the version of `kind`.
pub async fn convert_bytes(api: &dyn WebhookTransport, kind: &Kind, stored: &Bytes) -> Result<Bytes, ApiError> {
    if kind.converter.is_none() || stored.starts_with(object::type_meta(&kind.row).as_bytes()) {
        return Ok(kind.served_bytes(stored));
    }
    let value = serde_json::from_slice(stored).map_err(ApiError::internal)?;
    Ok(object::encode_served(&served(api, kind, value).await?))
}

/// Converts cached objects to the version of `kind`.
pub async fn convert_entries(
    api: &dyn WebhookTransport,
    kind: &Kind,
    mut entries: Vec<Arc<Entry>>,
) -> Result<Vec<Arc<Entry>>, ApiError> {
    if kind.converter.is_none() {
        if kind.converts_locally() {
            entries.iter_mut().for_each(|entry| *entry = entry.served_as(kind));
        }
        return Ok(entries);
    }
    for entry in &mut entries {
        if let Some(converted) = entry.converted(&kind.row) {
            *entry = converted;
        }
    }
    let as_wanted = object::type_meta(&kind.row);
    let others: Vec<&mut Arc<Entry>> =
        entries.iter_mut().filter(|entry| !entry.body.starts_with(as_wanted.as_bytes())).collect();
    let values = others.iter().map(|entry| entry.value()).collect();
    for (entry, value) in others.into_iter().zip(all_to_served_version(api, kind, values).await?) {
        *entry = entry.cache_converted(&kind.row, &value);
    }
    Ok(entries)
}

/// Converts watch events if that needs a webhook. Other events are converted as they are sent.
pub async fn convert_events(
    api: &dyn WebhookTransport,
    kind: &Kind,
    batch: Vec<Arc<Event>>,
) -> Result<Vec<Arc<Event>>, ApiError> {
    if kind.converter.is_none() {
        return Ok(batch);
    }
    let states = batch.iter().flat_map(|event| [Some(&event.entry), event.previous.as_ref()]).flatten();
    let mut states = convert_entries(api, kind, states.cloned().collect()).await?.into_iter();
    let mut converted = Vec::with_capacity(batch.len());
    for event in batch {
        let Some(entry) = states.next() else { break };
        let previous = event.previous.as_ref().and_then(|_| states.next());
        let same = Arc::ptr_eq(&entry, &event.entry);
        let frame = if same { event.frame.clone() } else { object::frame_from_served(event.event_type, &entry.body) };
        converted.push(Arc::new(Event::new(event.event_type, entry, previous, event.revision, frame)));
    }
    Ok(converted)
}

/// Sends the objects that are in another version to the webhook, then applies the schema to the results.
async fn convert(api: &dyn WebhookTransport, kind: &Kind, objects: &mut [Value]) -> Result<(), ApiError> {
    let Some(converter) = &kind.converter else { return Ok(()) };
    let wanted = kind.row.api_version();
    let others: Vec<&mut Value> = objects.iter_mut().filter(|object| object["apiVersion"] != *wanted).collect();
    if others.is_empty() {
        return Ok(());
    }
    let sent: Vec<Value> = others.iter().map(|object| (**object).clone()).collect();
    let converted = converter.convert(api, &kind.row, &sent).await?;
    for (object, mut converted) in others.into_iter().zip(converted) {
        if let Some(custom) = &kind.custom {
            custom.prune(&mut converted);
        }
        *object = converted;
    }
    Ok(())
}
