//! The strategy of a kind that has none of its own: nothing is defaulted and only metadata is validated.

use registry::{Context, Decoded, Erased, Flags};
use serde_json::{Error, Value};

pub struct DefaultStrategy;

impl Erased for DefaultStrategy {
    fn prepare_update(&self, new: &mut Value, old: &Value, ctx: &Context, _: &mut Decoded) -> Result<(), Error> {
        let (keep, from) =
            if ctx.status { (new["status"].clone(), old.clone()) } else { (old["status"].clone(), new.clone()) };
        *new = from;
        if let Some(map) = new.as_object_mut().filter(|_| !keep.is_null()) {
            map.insert("status".to_owned(), keep);
        }
        Ok(())
    }

    fn flags(&self) -> Flags {
        Flags { has_generation: true, allow_unconditional_update: true, ..Flags::default() }
    }
}
