//! A minimal HPACK encoder (RFC 7541). Each header is sent once per connection, and then by its index.

use std::collections::HashMap;

use bytes::{BufMut, Bytes, BytesMut};

#[derive(Default)]
pub struct HpackEncoder {
    /// The server's dynamic table, oldest entry first.
    dynamic_table: Vec<(&'static str, &'static str)>,
    encoded_by_path: HashMap<&'static str, Bytes>,
}

/// The names in the static table, with their indexes.
const STATIC_NAMES: [(&str, u8); 3] = [(":authority", 1), (":path", 4), ("content-type", 31)];
/// The index of the newest entry in the dynamic table.
const NEWEST_INDEX: usize = 62;

impl HpackEncoder {
    pub fn encode(&mut self, scheme: &'static str, path: &'static str, out: &mut BytesMut) {
        // A path's encoded headers stay valid until a new path adds entries to the table.
        if let Some(known) = self.encoded_by_path.get(path) {
            out.extend_from_slice(known);
            return;
        }
        self.encode_block(scheme, path, out);
        let paths: Vec<&'static str> = self.encoded_by_path.keys().copied().chain([path]).collect();
        for path in paths {
            let mut block = BytesMut::new();
            self.encode_block(scheme, path, &mut block);
            self.encoded_by_path.insert(path, block.freeze());
        }
    }

    fn encode_block(&mut self, scheme: &'static str, path: &'static str, out: &mut BytesMut) {
        out.put_u8(0x83); // :method POST
        out.put_u8(if scheme == "https" { 0x87 } else { 0x86 });
        let fields =
            [(":path", path), (":authority", "localhost"), ("content-type", "application/grpc"), ("te", "trailers")];
        for field in fields {
            self.encode_field(field, out);
        }
    }

    fn encode_field(&mut self, field: (&'static str, &'static str), out: &mut BytesMut) {
        if let Some(at) = self.dynamic_table.iter().position(|dynamic_table| *dynamic_table == field) {
            let number = NEWEST_INDEX + self.dynamic_table.len() - 1 - at;
            out.put_u8(0x80 | u8::try_from(number).expect("a few paths"));
            return;
        }
        let (name, value) = field;
        match STATIC_NAMES.iter().find(|(known, _)| *known == name) {
            Some((_, number)) => out.put_u8(0x40 | number),
            None => {
                out.put_u8(0x40);
                encode_string(name, out);
            }
        }
        encode_string(value, out);
        self.dynamic_table.push(field);
    }
}

fn encode_string(text: &str, out: &mut BytesMut) {
    out.put_u8(u8::try_from(text.len()).ok().filter(|l| *l < 127).expect("names and paths are short"));
    out.put_slice(text.as_bytes());
}
