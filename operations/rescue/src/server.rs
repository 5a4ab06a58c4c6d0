//! What a rescue asks of a server: a list of its files, their contents, and a fence.
//!
//! The server does not interpret its files, so it can respond however damaged they are. A rescue
//! reaches its own server through the same requests.

use std::cell::OnceCell;
use std::rc::Rc;

use bytes::Bytes;
use quorate_log::{
    Disk, DiskError, DiskErrorKind, END_RECORD_FILE, Files, ReadFiles, directory_id,
};
use quorate_member::handshake::OUTDATED_MARKER;
use quorate_member::{FENCE_FILE, Fence};
use quorate_store::codec::{Read, Wire};
use quorate_store::wire;
use sha2::{Digest as _, Sha256};

use crate::WriteError;

/// The most bytes of a file in one response.
const MAX_READ_BYTES: u32 = 1 << 20;

/// Sends an encoded [`Request`] to a server, and returns its response.
pub type Transport = Rc<dyn Fn(Vec<u8>) -> Result<Bytes, String>>;

/// What a server's member is doing.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Activity {
    /// It has no member, or does not run it.
    Stopped = 0,
    /// It runs, but does not trust its state.
    Quarantined = 1,
    /// It runs, and knows no leader.
    Leaderless = 2,
    /// It runs, and knows a leader.
    Working = 3,
}

/// The side of a server that responds.
pub trait Host {
    /// A data directory.
    type Disk: Disk;

    /// Its name, a random number that tells it from other servers, and what its member is doing.
    fn introduce(&self) -> (String, u64, Activity);

    /// The names of the directories that it has moved aside.
    fn moved_directories(&self) -> Vec<String>;

    /// Opens one of these, or the data directory for an empty name.
    ///
    /// # Errors
    /// Those of the disk.
    fn open(&self, directory: &str) -> Result<Self::Disk, DiskError>;

    /// Writes a fence with [`Fence::replace`]. If that returns true, the member must stop soon.
    ///
    /// # Errors
    /// Those of the disk.
    fn fence(&self, fence: &Fence, expected: Option<&Fence>) -> Result<bool, WriteError>;
}

/// A request, with the [`proof`] that its sender may read all data.
#[derive(Clone, Debug)]
pub struct Request {
    proof: u128,
    call: Call,
}

#[derive(Clone, Debug)]
enum Call {
    Describe,
    Read { directory: String, file: String, offset: u64, len: u32 },
    Fence { fence: Fence, expected: Option<Fence> },
}

/// The names and lengths of the files of a directory.
type Listing = Vec<(String, u64)>;

#[derive(Debug)]
enum Response {
    Description {
        name: String,
        process: u64,
        activity: Activity,
        listings: Vec<(String, Listing)>,
    },
    /// Most of a segment's end is zeros, which are left out.
    Data {
        len: u32,
        bytes: Bytes,
    },
    NotFound,
    Unreadable,
    Fenced(bool),
    Failed(String),
}

wire! { struct Request { proof, call } }
wire! { enum Activity as u8 { Stopped, Quarantined, Leaderless, Working } else "activity" }
wire! {
    enum Call {
        1 => Describe,
        2 => Read { directory, file, offset, len },
        3 => Fence { fence, expected },
    } else "request of a rescue"
}
wire! {
    enum Response {
        1 => Description { name, process, activity, listings },
        2 => Data { len, bytes },
        3 => NotFound,
        4 => Unreadable,
        5 => Fenced(is_fenced),
        6 => Failed(reason),
    } else "response to a rescue"
}

/// Shows that the sender knows the secret id of a server's directory. Only the state of its cluster
/// has that id, so the sender can read all data anyway.
pub fn proof(directory: u128) -> u128 {
    let digest = Sha256::new_with_prefix("rescue").chain_update(directory.to_be_bytes()).finalize();
    u128::from_be_bytes(*digest.first_chunk().expect("a SHA-256 has 32 bytes"))
}

/// Responds to an encoded [`Request`]. `is_trusted`: the sender has proved the join secret, or is
/// this process.
pub fn respond(host: &impl Host, request: Bytes, is_trusted: bool) -> Vec<u8> {
    let response = try_respond(host, request, is_trusted);
    encode(&response.unwrap_or_else(|error| Response::Failed(error.to_string())))
}

fn try_respond(host: &impl Host, request: Bytes, is_trusted: bool) -> Result<Response, WriteError> {
    let request = Request::decode(&mut Read::new(request))?;
    let directories = || [String::new()].into_iter().chain(host.moved_directories());
    // After a rescue, the old members know this server only by its earlier directory.
    let is_proven = |directory: String| {
        let id = host.open(&directory).and_then(|disk| directory_id(&disk)).ok().flatten();
        id.is_some_and(|id| proof(u128::from_be_bytes(id.0)) == request.proof)
    };
    // An empty server has nothing to hide. If it refused, a rescue would have to assume data there.
    let is_empty = |directory: String| {
        host.open(&directory).and_then(|disk| list(&disk)).is_ok_and(|files| files.is_empty())
    };
    let is_public = matches!(request.call, Call::Describe) && directories().all(is_empty);
    if !is_trusted && !is_public && !directories().any(is_proven) {
        return Err("it lets only members of its own cluster read its files".into());
    }
    Ok(match request.call {
        Call::Describe => {
            let (name, process, activity) = host.introduce();
            let list = |name: String| Ok::<_, DiskError>((name.clone(), list(&host.open(&name)?)?));
            let listings = directories().map(list).collect::<Result<_, _>>()?;
            Response::Description { name, process, activity, listings }
        }
        Call::Read { directory, file, offset, len } => {
            if !is_surveyed(&file) || !directories().any(|known| known == directory) {
                return Ok(Response::NotFound);
            }
            read(&host.open(&directory)?, &file, offset, len.min(MAX_READ_BYTES))?
        }
        Call::Fence { fence, expected } => Response::Fenced(host.fence(&fence, expected.as_ref())?),
    })
}

/// Whether a file is one of a member's. The directory may also have an operator's files.
fn is_surveyed(name: &str) -> bool {
    let has_data = name.split_once('.').is_some_and(|(number, suffix)| {
        number.parse::<u64>().is_ok() && ["segment", "checkpoint", "alone"].contains(&suffix)
    });
    has_data || ["identity", END_RECORD_FILE, FENCE_FILE, OUTDATED_MARKER].contains(&name)
}

fn list(disk: &impl Disk) -> Result<Listing, DiskError> {
    let mut listing = Vec::new();
    for name in disk.list()?.into_iter().filter(|name| is_surveyed(name)) {
        match disk.len(&name) {
            // A running member has just freed it.
            Err(error) if error.kind == DiskErrorKind::NotFound => {}
            len => listing.push((name, len?)),
        }
    }
    Ok(listing)
}

fn read(disk: &impl Disk, file: &str, offset: u64, len: u32) -> Result<Response, DiskError> {
    let mut bytes = vec![0; len as usize];
    let len = match disk.read_at(file, offset.min(u64::MAX >> 2), &mut bytes) {
        Err(error) if error.kind == DiskErrorKind::NotFound => return Ok(Response::NotFound),
        Err(error) if error.kind == DiskErrorKind::Unreadable => return Ok(Response::Unreadable),
        len => len? as u32,
    };
    // Whole blocks, because one comparison of a block is much faster than one of each byte.
    let zeros = bytes.rchunks(4096).take_while(|block| **block == [0; 4096][..block.len()]);
    bytes.truncate(bytes.len() - zeros.map(<[u8]>::len).sum::<usize>());
    bytes.truncate(len as usize);
    Ok(Response::Data { len, bytes: bytes.into() })
}

fn encode(message: &impl Wire) -> Vec<u8> {
    let mut out = Vec::new();
    message.encode(&mut out);
    out
}

/// The way to a server.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) transport: Transport,
    pub(crate) proof: u128,
}

/// A server that has responded.
pub(crate) struct Server {
    pub(crate) client: Client,
    pub(crate) name: String,
    pub(crate) process: u64,
    pub(crate) activity: Activity,
    /// Its data directory, with an empty name, and then those that it has moved aside.
    pub(crate) directories: Vec<(String, Files)>,
}

/// Gets the name of the first server that has deleted a file after it listed it.
pub(crate) type ChangedServer = Rc<OnceCell<String>>;

impl Client {
    pub(crate) fn describe(&self, changed_server: &ChangedServer) -> Result<Server, String> {
        let Response::Description { name, process, activity, listings } =
            self.call(Call::Describe)?
        else {
            return Err(unexpected());
        };
        let open = |(directory, listing): (String, Listing)| {
            let files = RemoteFiles {
                client: self.clone(),
                server: name.clone(),
                directory: directory.clone(),
                listing,
                changed_server: changed_server.clone(),
            };
            (directory, Files(Rc::new(files)))
        };
        let directories = listings.into_iter().map(open).collect();
        Ok(Server { client: self.clone(), name, process, activity, directories })
    }

    /// Returns whether the server has this fence now.
    pub(crate) fn fence(&self, fence: Fence, expected: Option<Fence>) -> Result<bool, String> {
        match self.call(Call::Fence { fence, expected })? {
            Response::Fenced(is_fenced) => Ok(is_fenced),
            _ => Err(unexpected()),
        }
    }

    fn call(&self, call: Call) -> Result<Response, String> {
        let response = (self.transport)(encode(&Request { proof: self.proof, call }))?;
        match Response::decode(&mut Read::new(response)).map_err(|error| error.to_string())? {
            Response::Failed(reason) => Err(reason),
            response => Ok(response),
        }
    }
}

fn unexpected() -> String {
    "it sent the wrong kind of response".to_owned()
}

struct RemoteFiles {
    client: Client,
    server: String,
    directory: String,
    listing: Listing,
    changed_server: ChangedServer,
}

impl ReadFiles for RemoteFiles {
    fn list(&self) -> Result<Vec<String>, DiskError> {
        Ok(self.listing.iter().map(|(name, _)| name.clone()).collect())
    }

    fn len(&self, name: &str) -> Result<u64, DiskError> {
        let found = self.listing.iter().find(|(file, _)| file == name);
        found.map(|(_, len)| *len).ok_or_else(|| not_found(name))
    }

    fn read_at(&self, name: &str, offset: u64, into: &mut [u8]) -> Result<usize, DiskError> {
        let mut done = 0;
        for part in into.chunks_mut(MAX_READ_BYTES as usize) {
            let directory = self.directory.clone();
            let file = name.to_owned();
            let offset = offset + done as u64;
            let len = part.len() as u32;
            match self.client.call(Call::Read { directory, file, offset, len }) {
                Ok(Response::Data { len, bytes })
                    if bytes.len().max(len as usize) <= part.len() =>
                {
                    part.fill(0);
                    part[..bytes.len()].copy_from_slice(&bytes);
                    done += len as usize;
                    if (len as usize) < part.len() {
                        break;
                    }
                }
                Ok(Response::NotFound) => {
                    if self.len(name).is_ok() {
                        self.changed_server.get_or_init(|| self.server.clone());
                    }
                    return Err(not_found(name));
                }
                Ok(Response::Unreadable) => {
                    return Err(failed(DiskErrorKind::Unreadable, name, "a block is bad".into()));
                }
                Ok(_) => return Err(failed(DiskErrorKind::Other, name, unexpected())),
                Err(reason) => return Err(failed(DiskErrorKind::Other, name, reason)),
            }
        }
        Ok(done)
    }
}

fn not_found(name: &str) -> DiskError {
    failed(DiskErrorKind::NotFound, name, "there is no such file".into())
}

fn failed(kind: DiskErrorKind, name: &str, reason: String) -> DiskError {
    DiskError { kind, operation: "read", file: name.to_owned(), reason }
}

#[cfg(test)]
mod tests {
    use quorate_member::handshake::PROTOCOL;

    use super::*;

    #[test]
    fn messages_keep_their_bytes() {
        use Activity::{Leaderless, Quarantined, Stopped, Working};
        let fence = |successor| Fence { successor, ..Fence::default() };
        let calls = [
            Call::Describe,
            Call::Read { directory: "dir".to_owned(), file: "file".to_owned(), offset: 1, len: 2 },
            Call::Fence { fence: fence(1), expected: Some(fence(2)) },
        ];
        let listings = vec![("dir".to_owned(), vec![("file".to_owned(), 2)])];
        let responses = [
            Response::Description {
                name: "m0".to_owned(),
                process: 1,
                activity: Working,
                listings,
            },
            Response::Data { len: 9, bytes: "bytes".into() },
            Response::NotFound,
            Response::Unreadable,
            Response::Fenced(true),
            Response::Failed("reason".to_owned()),
        ];
        quorate_encodings::check(PROTOCOL, "rescue", |section| {
            section.value("request", &Request { proof: proof(1), call: Call::Describe });
            section.variants("call", &calls);
            section.variants("response", &responses);
            section.variants("activity", &[Stopped, Quarantined, Leaderless, Working]);
        });
    }
}
