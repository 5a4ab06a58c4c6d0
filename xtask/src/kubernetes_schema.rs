//! `cargo xtask kubernetes-schema`: generates the table by which we decode Kubernetes' objects.
//!
//! It reads the type information that Go keeps for reflection, from a program that contains
//! Kubernetes' API. The tags of its structs have each field's number, its name in JSON, and whether
//! JSON omits or flattens it. Protobuf's descriptors have only the first two.
//!
//! It only adds to the table, because histories and backups have the objects of older versions.
//!
//! The format of the table: `operations/kubernetes/src/schema.rs`. Sources: ELF-64; `internal/abi`
//! of Go 1.24 to 1.26, on a little-endian machine.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use quorate_programs::workspace;

/// The messages whose encoding is written by hand, and so differs from their structs.
const HAND_WRITTEN: [(&str, &str); 4] = [
    ("api/resource.Quantity", " 1:string:string"),
    ("meta/v1.MicroTime", " 1:seconds:int 2:nanos:int"),
    ("meta/v1.Time", " 1:seconds:int 2:nanos:int"),
    (STRING_LIST, " 1:items:[]string"),
];
/// Protobuf has no map of lists, so Kubernetes wraps each list in a message.
const STRING_LIST: &str = "authentication/v1.ExtraValue";

// Go's kinds of types.
const BOOL: u8 = 1;
const INT32: u8 = 5;
const INT64: u8 = 6;
const UINT8: u8 = 8;
const FLOAT64: u8 = 14;
const MAP: u8 = 21;
const POINTER: u8 = 22;
const SLICE: u8 = 23;
const STRING: u8 = 24;
const STRUCT: u8 = 25;

pub(crate) fn run(path: &Path, version: &str) -> Result<()> {
    let program = std::fs::read(path).with_context(|| path.display().to_string())?;
    let program = Program::parse(program)?;
    let mut messages =
        Messages::from(HAND_WRITTEN.map(|(name, fields)| (name.into(), fields.into())));
    for kind in program.kinds() {
        program.add_message(kind, &mut messages)?;
    }
    let file = workspace::root().join("operations/kubernetes/schema.txt");
    let old_table = std::fs::read_to_string(&file)?;
    let (header, old_messages) = old_table.split_once(".\n").context("the table has no header")?;
    keep_removed(old_messages, &mut messages);
    let mut table = format!("{}, {version}.\n", header.trim_suffix(&format!(", {version}")));
    table.extend(messages.iter().map(|(name, fields)| format!("{name}{fields}\n")));
    std::fs::write(&file, table)?;
    println!("{}: {} messages", file.display(), messages.len());
    Ok(())
}

/// Adds the messages and the numbers of fields that only an older table has.
fn keep_removed(old_messages: &str, messages: &mut Messages) {
    for line in old_messages.lines() {
        let (name, old_fields) = line.split_once(' ').unwrap_or((line, ""));
        let fields = messages.entry(name.to_owned()).or_default();
        for field in old_fields.split_whitespace() {
            let (number, _) = field.split_once(':').unwrap_or_default();
            if !fields.contains(&format!(" {number}:")) {
                *fields += &format!(" {field}");
            }
        }
    }
}

/// The fields of each message, as in the table.
type Messages = BTreeMap<String, String>;

/// A Go program. Its types and names are given by their positions in the file.
struct Program {
    file: Vec<u8>,
    /// An address minus this is a position.
    base: usize,
    /// The offsets of types and names count from here.
    types: usize,
    /// The offsets of the types without a name, which include a pointer to each struct.
    type_links: Range<usize>,
}

struct Field<'a> {
    name: &'a str,
    tag: &'a str,
    field_type: usize,
}

impl Field<'_> {
    /// Returns the values of a key of the tag, such as `json:"name,omitempty"`.
    fn options(&self, key: &str) -> Vec<&str> {
        let rest = self.tag.split_once(&format!("{key}:\""));
        let values = rest.and_then(|(_, rest)| rest.split('"').next());
        values.map_or(Vec::new(), |values| values.split(',').collect())
    }
}

fn integer(file: &[u8], at: usize, bytes: usize) -> usize {
    let digits = file[at..at + bytes].iter().rev();
    digits.fold(0, |value, byte| value << 8 | usize::from(*byte))
}

impl Program {
    fn parse(file: Vec<u8>) -> Result<Self> {
        let read = |at, bytes| integer(&file, at, bytes);
        let header = |index| read(0x28, 8) + 64 * index;
        let names = read(header(read(0x3e, 2)) + 24, 8);
        let section = |name: &str| {
            let name = format!("{name}\0");
            let is_named = |at: &usize| file[names + read(*at, 4)..].starts_with(name.as_bytes());
            let at = (0..read(0x3c, 2)).map(header).find(is_named);
            let at = at.with_context(|| format!("the program has no section {name}"))?;
            anyhow::Ok([16, 24, 32].map(|field| read(at + field, 8)))
        };
        // A position-independent program has the first names.
        let [address, types, _] = section(".data.rel.ro").or_else(|_| section(".rodata"))?;
        let [_, links, size] =
            section(".data.rel.ro.typelink").or_else(|_| section(".typelink"))?;
        Ok(Self { file, base: address - types, types, type_links: links..links + size })
    }

    fn follow_pointer(&self, at: usize) -> usize {
        integer(&self.file, at, 8) - self.base
    }

    fn follow_offset(&self, at: usize) -> usize {
        self.types + integer(&self.file, at, 4)
    }

    fn kind(&self, of: usize) -> u8 {
        self.file[of + 23] & 31
    }

    /// Returns the type of the values of a pointer, slice or map.
    fn element(&self, of: usize) -> usize {
        self.follow_pointer(of + if self.kind(of) == MAP { 56 } else { 48 })
    }

    /// Returns a name and its tag. Each follows its length, a varint.
    fn name(&self, at: usize) -> (&str, &str) {
        let text = |at: usize| {
            let (low, high) = (usize::from(self.file[at]), usize::from(self.file[at + 1]));
            let (start, length) =
                if low < 128 { (at + 1, low) } else { (at + 2, low - 128 + (high << 7)) };
            let text = str::from_utf8(&self.file[start..start + length]);
            (text.unwrap_or_default(), start + length)
        };
        let (name, end) = text(at + 1);
        let has_tag = self.file[at] & 2 != 0;
        (name, if has_tag { text(end).0 } else { "" })
    }

    fn package(&self, of_struct: usize) -> &str {
        let has_package = self.file[of_struct + 20] & 1 != 0;
        let package = has_package.then(|| self.name(self.follow_offset(of_struct + 80)).0);
        package.unwrap_or_default()
    }

    fn fields(&self, of_struct: usize) -> impl Iterator<Item = Field<'_>> {
        (0..integer(&self.file, of_struct + 64, 8)).map(move |index| {
            let at = self.follow_pointer(of_struct + 56) + 24 * index;
            let (name, tag) = self.name(self.follow_pointer(at));
            let field_type = self.follow_pointer(at + 8);
            Field { name, tag, field_type }
        })
    }

    /// Returns the structs of the API's kinds.
    fn kinds(&self) -> impl Iterator<Item = usize> {
        let types = self.type_links.clone().step_by(4);
        let types = types.map(|link| self.follow_offset(link));
        let pointers = types.filter(|of| self.kind(*of) == POINTER);
        let is_metadata =
            |field: Field<'_>| field.name == "ObjectMeta" && field.tag.contains("protobuf");
        pointers.map(|of| self.element(of)).filter(move |of| {
            self.kind(*of) == STRUCT
                && self.package(*of).starts_with("k8s.io/")
                && self.fields(*of).nth(1).is_some_and(is_metadata)
        })
    }

    /// Adds a struct and those that it uses. Returns its name, such as `apps/v1.Deployment`.
    fn add_message(&self, of_struct: usize, messages: &mut Messages) -> Result<String> {
        let group = self.package(of_struct).rsplit('/').nth(1);
        let (name, _) = self.name(self.follow_offset(of_struct + 40));
        let name = name.trim_start_matches('*');
        let name = format!("{}/{name}", group.context("a struct has no package")?);
        if messages.contains_key(&name) {
            return Ok(name);
        }
        // A schema of a custom resource contains itself.
        messages.insert(name.clone(), String::new());
        let mut line = String::new();
        for field in self.fields(of_struct) {
            let (protobuf, json) = (field.options("protobuf"), field.options("json"));
            let Some(number) = protobuf.get(1) else {
                continue;
            };
            let json_name = json.first().filter(|name| **name != "-");
            let is_struct = self.kind(field.field_type) == STRUCT;
            let option = if is_struct { "omitzero" } else { "omitempty" };
            let type_name = self.field_type(field.field_type, json.contains(&option), messages);
            let type_name = type_name.with_context(|| format!("{name}.{}", field.name))?;
            line += &format!(" {number}:{}:{type_name}", json_name.unwrap_or(&field.name));
        }
        messages.insert(name.clone(), line);
        Ok(name)
    }

    fn field_type(&self, of: usize, is_omitted: bool, messages: &mut Messages) -> Result<String> {
        let (prefix, of) = match self.kind(of) {
            MAP => ("{}", self.element(of)),
            SLICE if self.kind(self.element(of)) != UINT8 => ("[]", self.element(of)),
            // Protobuf has it only if it is set, and then JSON has it, too.
            POINTER => ("", self.element(of)),
            _ => (if is_omitted { "?" } else { "" }, of),
        };
        let name = match self.kind(of) {
            BOOL => "bool",
            INT32 | INT64 => "int",
            FLOAT64 => "double",
            STRING => "string",
            SLICE if self.kind(self.element(of)) == UINT8 => "bytes",
            SLICE if self.kind(self.element(of)) == STRING => STRING_LIST,
            STRUCT => &self.add_message(of, messages)?,
            kind => bail!("the decoder has no type for Go's kind {kind}"),
        };
        Ok(format!("{prefix}{name}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_messages_and_fields_stay() {
        let mut messages = Messages::from([("v1.Pod".into(), " 1:new:int 12:added:int".into())]);
        keep_removed("v1.Empty\nv1.Gone 1:a:int\nv1.Pod 1:old:int 2:removed:int\n", &mut messages);
        assert_eq!(messages["v1.Pod"], " 1:new:int 12:added:int 2:removed:int");
        assert_eq!(messages["v1.Gone"], " 1:a:int");
        assert_eq!(messages["v1.Empty"], "");
    }
}
