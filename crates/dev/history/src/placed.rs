//! A revision whose writer has been determined.

use crate::history::Writer;
use crate::kv::Event;
use crate::operation::Answer;

#[derive(Debug, Clone)]
pub struct Placed {
    pub revision: i64,
    pub writer: Writer,
    /// The model's response to the writer.
    pub answer: Answer,
    pub changes: Vec<Event>,
}
