//! Validates the combination of options in a list or watch request.

use api::field::{Error, Path};
use api::{ApiError, ErrorList};
use apiserver_model::http::query::Query;

const NOT_OLDER_THAN: &str = "NotOlderThan";

/// Rejects the same combinations as upstream, with its messages.
pub fn check(query: &Query, watch: bool) -> Result<(), ApiError> {
    query.integer("timeoutSeconds")?;
    let errors = if watch { validate_watch(query) } else { validate_list(query) };
    if errors.is_empty() { Ok(()) } else { Err(ApiError::invalid("meta.k8s.io", "ListOptions", "", &errors)) }
}

fn validate_list(query: &Query) -> ErrorList {
    let mut errors = ErrorList::new();
    let path = Path::new("resourceVersionMatch");
    if let Some(matching) = query.non_empty("resourceVersionMatch") {
        if query.non_empty("resourceVersion").is_none() {
            let why = "resourceVersionMatch is forbidden unless resourceVersion is provided";
            errors.push(Error::forbidden(&path, why));
        }
        forbid_with_continue(query, &mut errors);
        if !matches!(matching, "Exact" | NOT_OLDER_THAN) {
            errors.push(Error::not_supported(&path, matching, &["Exact", NOT_OLDER_THAN, ""]));
        }
        if matching == "Exact" && query.get("resourceVersion") == Some("0") {
            let why = "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"";
            errors.push(Error::forbidden(&path, why));
        }
    }
    if query.get("sendInitialEvents").is_some() {
        errors.push(Error::forbidden(&Path::new("sendInitialEvents"), "sendInitialEvents is forbidden for list"));
    }
    errors
}

fn validate_watch(query: &Query) -> ErrorList {
    let mut errors = ErrorList::new();
    let path = Path::new("resourceVersionMatch");
    let initial = query.get("sendInitialEvents").is_some();
    let matching = query.non_empty("resourceVersionMatch");
    if initial && matching != Some(NOT_OLDER_THAN) {
        let why = "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan";
        errors.push(Error::forbidden(&path, why));
    }
    if let Some(matching) = matching {
        if !initial {
            let why = "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided";
            errors.push(Error::forbidden(&path, why));
        }
        if matching != NOT_OLDER_THAN {
            errors.push(Error::not_supported(&path, matching, &[NOT_OLDER_THAN]));
        }
        forbid_with_continue(query, &mut errors);
    }
    errors
}

fn forbid_with_continue(query: &Query, errors: &mut ErrorList) {
    if query.non_empty("continue").is_some() {
        let path = Path::new("resourceVersionMatch");
        errors.push(Error::forbidden(&path, "resourceVersionMatch is forbidden when continue is provided"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `expected` is what the message ends with; empty where nothing is wrong.
    fn check(query: &str, watch: bool, expected: &str) {
        let message =
            super::check(&Query::parse(query), watch).err().map(|error| error.to_string()).unwrap_or_default();
        assert!(message.ends_with(expected) && message.is_empty() == expected.is_empty(), "{query}: {message}");
    }

    #[test]
    fn lists() {
        check("", false, "");
        check("resourceVersion=5&resourceVersionMatch=Exact&timeoutSeconds=3", false, "");
        check("resourceVersionMatch=Exact", false, "is forbidden unless resourceVersion is provided");
        check("resourceVersion=0&resourceVersionMatch=Exact", false, "is forbidden for resourceVersion \"0\"");
        check("resourceVersion=1&resourceVersionMatch=x", false, "values: \"Exact\", \"NotOlderThan\", \"\"");
        check("continue=x&resourceVersion=1&resourceVersionMatch=Exact", false, "when continue is provided");
        check("sendInitialEvents=false", false, "is forbidden for list");
        check("timeoutSeconds=abc", false, "strconv.ParseInt: parsing \"abc\": invalid syntax");
    }

    #[test]
    fn watches() {
        let initial = "sendInitialEvents=true&resourceVersionMatch=NotOlderThan";
        check("", true, "");
        check(&format!("{initial}&allowWatchBookmarks=true"), true, "");
        check(initial, true, "");
        check("sendInitialEvents=false", true, "requires setting resourceVersionMatch to NotOlderThan");
        check("resourceVersionMatch=NotOlderThan", true, "unless sendInitialEvents is provided");
    }
}
