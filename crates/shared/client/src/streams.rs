//! Spreads requests over HTTP/2 connections, so that watches and slow writes cannot use up the streams of the only one.

use std::sync::Arc;

/// This is below the API server's default limit of 250 streams per connection.
const STREAMS_PER_CONNECTION: usize = 200;
/// With this many full connections, further requests wait for a stream on the least busy one.
const MAX_CONNECTIONS: usize = 32;

/// Counts as an open stream until it is dropped.
pub(crate) struct StreamGuard {
    _count: Arc<()>,
}

/// Connections of type `C`, each with the number of its open streams.
#[derive(Debug)]
pub(crate) struct Connections<C>(Vec<(C, Arc<()>)>);

impl<C: Clone> Connections<C> {
    pub(crate) fn new() -> Self {
        Self(Vec::new())
    }

    /// Returns the first connection with room for another stream. Calls `connect` if all are full.
    pub(crate) fn open_stream(&mut self, connect: impl FnOnce() -> C) -> (C, StreamGuard) {
        let streams = |index: &usize| Arc::strong_count(&self.0[*index].1) - 1;
        let all = 0..self.0.len();
        let with_room = all.clone().find(|index| streams(index) < STREAMS_PER_CONNECTION);
        let chosen = with_room.or_else(|| all.min_by_key(streams).filter(|_| self.0.len() == MAX_CONNECTIONS));
        let index = chosen.unwrap_or_else(|| {
            self.0.push((connect(), Arc::default()));
            self.0.len() - 1
        });
        let (connection, count) = &self.0[index];
        (connection.clone(), StreamGuard { _count: count.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_added_when_full_up_to_a_limit() {
        let (mut connections, mut names) = (Connections::new(), 0..);
        let mut open = || connections.open_stream(|| names.next().expect("endless"));
        let mut streams: Vec<(usize, StreamGuard)> =
            (0..STREAMS_PER_CONNECTION * MAX_CONNECTIONS).map(|_| open()).collect();
        assert!(streams.iter().enumerate().all(|(nth, (name, _))| *name == nth / STREAMS_PER_CONNECTION));
        let beyond = [open(), open()];
        assert_eq!([beyond[0].0, beyond[1].0], [0, 1]);
        streams.remove(5 * STREAMS_PER_CONNECTION);
        assert_eq!(open().0, 5);
    }
}
