//! The cursor that reads tokens and skips values.

use std::borrow::Cow;
use std::marker::PhantomData;

use serde_json::Number;

/// The reason why a text cannot be scanned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    /// The text is not JSON, or is cut off.
    Json,
    /// The text is nested more than 128 levels deep.
    Depth,
}

/// The depth limit of our decoders.
const MAX_DEPTH: usize = 128;

/// A cursor in JSON text.
#[derive(Clone)]
pub struct Skim<'a, E = Error> {
    pub(crate) rest: &'a [u8],
    depth: usize,
    error: PhantomData<E>,
}

/// The start of a value. After `List` or `Object`, the caller must read or [skip](Skim::skip) the content.
#[derive(Debug, PartialEq)]
pub enum Token<'a> {
    Null,
    Bool(bool),
    Number(Number),
    /// UTF-8, without escapes.
    Text(Cow<'a, [u8]>),
    List,
    Object,
}

impl<'a, E: From<Error>> Skim<'a, E> {
    pub fn new(json: &'a [u8]) -> Self {
        Self { rest: json, depth: 0, error: PhantomData }
    }

    #[inline]
    pub fn token(&mut self) -> Result<Token<'a>, E> {
        Ok(match self.peek()? {
            b'"' => Token::Text(self.text()?),
            b'[' => Token::List,
            b'{' => Token::Object,
            _ => match self.bare_literal()? {
                b"null" => Token::Null,
                b"true" => Token::Bool(true),
                b"false" => Token::Bool(false),
                number => Token::Number(serde_json::from_slice(number).map_err(|_| Error::Json)?),
            },
        })
    }

    /// Calls `item` before each item of a list. It must consume the item.
    pub fn items(&mut self, item: impl FnMut(&mut Self) -> Result<(), E>) -> Result<(), E> {
        self.for_each_in_brackets(*b"[]", item)
    }

    /// Calls `member` with the name of each member of an object. It must consume the value.
    pub fn members(&mut self, mut member: impl FnMut(&mut Self, &[u8]) -> Result<(), E>) -> Result<(), E> {
        self.for_each_in_brackets(*b"{}", |json| {
            let name = json.text()?;
            json.expect(b':')?;
            member(json, &name)
        })
    }

    /// Consumes a value and returns its bytes.
    pub fn skip(&mut self) -> Result<&'a [u8], E> {
        let length = match self.peek()? {
            b'"' => text_length(self.rest)?.0,
            b'[' | b'{' => nested_length(self.rest)?,
            _ => return self.bare_literal(),
        };
        Ok(self.take(length))
    }

    #[inline]
    pub(crate) fn for_each_in_brackets(
        &mut self,
        [open, close]: [u8; 2],
        mut each: impl FnMut(&mut Self) -> Result<(), E>,
    ) -> Result<(), E> {
        self.expect(open)?;
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(Error::Depth.into());
        }
        if self.peek()? != close {
            each(self)?;
            while self.peek()? == b',' {
                self.take(1);
                each(self)?;
            }
        }
        self.depth -= 1;
        self.expect(close)
    }

    #[inline]
    pub(crate) fn text(&mut self) -> Result<Cow<'a, [u8]>, E> {
        if self.peek()? != b'"' {
            return Err(Error::Json.into());
        }
        let (length, has_escapes) = text_length(self.rest)?;
        let quoted = self.take(length);
        if has_escapes { Ok(unescaped(quoted)?) } else { Ok(quoted[1..length - 1].into()) }
    }

    /// Consumes a number, `null`, `true` or `false`.
    fn bare_literal(&mut self) -> Result<&'a [u8], E> {
        match self.rest.iter().take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte)).count() {
            0 => Err(Error::Json.into()),
            length => Ok(self.take(length)),
        }
    }

    #[inline]
    pub(crate) fn expect(&mut self, byte: u8) -> Result<(), E> {
        if self.peek()? != byte {
            return Err(Error::Json.into());
        }
        self.take(1);
        Ok(())
    }

    /// Skips white space, and returns the next byte without consuming it.
    #[inline]
    pub(crate) fn peek(&mut self) -> Result<u8, E> {
        loop {
            match *self.rest.first().ok_or(Error::Json)? {
                ..=b' ' => self.take(1),
                byte => return Ok(byte),
            };
        }
    }

    #[inline]
    fn take(&mut self, length: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(length);
        self.rest = rest;
        taken
    }
}

#[cold]
fn unescaped(quoted: &[u8]) -> Result<Cow<'static, [u8]>, Error> {
    serde_json::from_slice::<String>(quoted).map(|text| text.into_bytes().into()).map_err(|_| Error::Json)
}

/// Returns the length of the string at the start of `json`, including its quotes, and whether it has escapes.
#[inline]
pub(crate) fn text_length(json: &[u8]) -> Result<(usize, bool), Error> {
    let (mut at, mut has_escapes) = (1, false);
    loop {
        at += json.get(at..).and_then(find_quote_or_backslash).ok_or(Error::Json)?;
        if json[at] == b'"' {
            return Ok((at + 1, has_escapes));
        }
        (at, has_escapes) = (at + 2, true);
    }
}

/// Finds the first quote or backslash. Most strings are too short for `memchr` to pay off, so this tests eight bytes at
/// a time.
#[inline]
pub(crate) fn find_quote_or_backslash(bytes: &[u8]) -> Option<usize> {
    const ONES: u64 = u64::MAX / 0xff;
    // Sets the top bit of the lowest zero byte, and possibly of higher bytes.
    let zeros = |word: u64| word.wrapping_sub(ONES) & !word & (ONES << 7);
    let (words, tail) = bytes.as_chunks::<8>();
    for (at, word) in words.iter().map(|word| u64::from_le_bytes(*word)).enumerate() {
        let found = zeros(word ^ (ONES * u64::from(b'"'))) | zeros(word ^ (ONES * u64::from(b'\\')));
        if found != 0 {
            return Some(8 * at + found.trailing_zeros() as usize / 8);
        }
    }
    tail.iter().position(|byte| matches!(byte, b'"' | b'\\')).map(|at| 8 * words.len() + at)
}

/// Returns the length of the list or object at the start of `json`.
fn nested_length(json: &[u8]) -> Result<usize, Error> {
    let (mut at, mut depth) = (1, 1_usize);
    while depth > 0 {
        match json.get(at).ok_or(Error::Json)? {
            b'"' => at += text_length(&json[at..])?.0 - 1,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        at += 1;
    }
    Ok(at)
}

#[cfg(test)]
mod tests {
    use serde_json::{Map, Value, json};

    use super::*;

    fn read(json: &mut Skim<'_>) -> Result<Value, Error> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (mut items, mut members) = (Vec::new(), Map::new());
        match json.token()? {
            Token::Null => Ok(Value::Null),
            Token::Bool(yes) => Ok(yes.into()),
            Token::Number(number) => Ok(number.into()),
            Token::Text(bytes) => Ok(text(&bytes).into()),
            Token::List => json.items(|json| read(json).map(|item| items.push(item))).map(|()| items.into()),
            Token::Object => {
                json.members(|json, name| read(json).map(|value| drop(members.insert(text(name), value))))?;
                Ok(members.into())
            }
        }
    }

    /// Each special byte at each place of a word.
    fn samples() -> impl Iterator<Item = String> {
        let specials = ["", "\"", "\\", "\\\"", "]}", "\n", "é\u{2028}😀", "#!]["];
        let texts = (0..18).flat_map(move |before| specials.map(|special| "x".repeat(before) + special + "y"));
        let values = texts.map(|text| json!({&text: [text, {}, [], null, true, false, -1, 2.5e30], "z": {"a": text}}));
        values.flat_map(|value| [value.to_string(), format!("{value:#}")])
    }

    #[test]
    fn it_reads_what_a_decoder_reads_and_skips_as_much() {
        for text in samples() {
            assert_eq!(read(&mut <Skim>::new(text.as_bytes())).ok(), serde_json::from_str(&text).ok(), "{text}");
            assert_eq!(<Skim>::new(format!(" {text},1").as_bytes()).skip(), Ok(text.as_bytes()));
        }
    }

    #[test]
    fn what_is_cut_off_or_too_deep_is_an_error() {
        for text in samples() {
            for cut in (0..text.len()).map(|length| &text.as_bytes()[..length]) {
                assert_eq!(
                    (read(&mut <Skim>::new(cut)), <Skim>::new(cut).skip()),
                    (Err(Error::Json), Err(Error::Json))
                );
            }
        }
        assert_eq!(read(&mut <Skim>::new(&[b'['; 100_000])), Err(Error::Depth));
    }
}
