//! Query parameters, decoded once.

use api::ApiError;

#[derive(Clone, Debug, Default)]
pub struct Query(Vec<(String, String)>);

impl Query {
    pub fn parse(raw: &str) -> Self {
        // Unlike upstream, a parameter that contains `;` is honored.
        Self(form_urlencoded::parse(raw.as_bytes()).into_owned().collect())
    }

    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|(k, _)| k == key).map(|(_, v)| v.as_str())
    }

    /// Returns a parameter if it is present and not empty.
    pub fn non_empty(&self, key: &str) -> Option<&str> {
        self.get(key).filter(|v| !v.is_empty())
    }

    pub fn all<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(k, _)| k == key).map(|(_, v)| v.as_str())
    }

    pub fn iter(&self) -> impl Iterator<Item = &(String, String)> {
        self.0.iter()
    }

    /// Reads a boolean as upstream does: any value except `false` and `0` is true.
    pub fn boolean(&self, key: &str) -> bool {
        self.get(key).is_some_and(|v| !matches!(v.to_ascii_lowercase().as_str(), "false" | "0"))
    }

    pub fn integer(&self, key: &str) -> Result<Option<i64>, ApiError> {
        // Unlike upstream, an empty number, as in `limit=`, is unset.
        let Some(text) = self.non_empty(key) else { return Ok(None) };
        let parsed = text
            .parse()
            .map_err(|_| ApiError::bad_request(format!("strconv.ParseInt: parsing {text:?}: invalid syntax")))?;
        Ok(Some(parsed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values() {
        let q = Query::parse("watch=1&a=&b=x%2Cy&b=z&no=false&n=12");
        assert!(q.boolean("watch") && !q.boolean("no") && !q.boolean("missing"));
        assert_eq!((q.get("a"), q.non_empty("a"), q.get("b")), (Some(""), None, Some("x,y")));
        assert_eq!(q.all("b").collect::<Vec<_>>(), ["x,y", "z"]);
        assert_eq!(q.integer("n").expect("a number"), Some(12));
        assert!(q.integer("b").is_err());
    }
}
