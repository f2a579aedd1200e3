//! Removes duplicate owner references, with a warning that says whether admission may have added them.

use apiserver_request::request::Writer;
use registry::{Changed, Draft};

/// Removes the duplicates that the client sent. For a patch, the warning mentions admission, because upstream checks a
/// patch only afterwards.
pub(super) fn dedup_before_admission(new: &mut Draft, writer: &Writer<'_>) {
    if writer.request.is_some_and(|request| request.info.verb == "patch") {
        dedup_after_admission(new, writer);
    } else if let Some(warning) = api::objectmeta::drop_repeated_owners(new.edit(Changed::Metadata)) {
        writer.warn(warning);
    }
}

pub(super) fn dedup_after_admission(new: &mut Draft, writer: &Writer<'_>) {
    if let Some(warning) = api::objectmeta::drop_repeated_owners(new.edit(Changed::Metadata)) {
        writer.warn(warning.replacen(';', " after mutating admission happens;", 1));
    }
}
