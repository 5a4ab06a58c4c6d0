//! Decompresses the messages of a client that sends `grpc-encoding: gzip`. Responses are never
//! compressed.
//!
//! A few bytes can take long to decompress, and expand a thousandfold.
//!
//! ENCODING-1: the decompressed bytes pass the same checks as bytes that arrive uncompressed: the
//!     size limit, the login for a long message, and the reservation of their memory (ARRIVING-1).
//! ENCODING-2: messages are decompressed on blocking threads, at most one short and one long one at
//!     a time. So long ones delay neither Raft nor lease renewals.
//!
//! Source: docs/spec/v3-api.md §2.13.

use std::io::Read as _;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use quorate_net::body::{InputBuffer, MAX_ANONYMOUS_BYTES};
use quorate_net::memory::{CallMemory, Purpose};
use quorate_net::task::run_blocking_with_lock;
use tokio::sync::Mutex;
use tonic::Status;

use super::status;

/// Bytes that are decompressed in one step, before they are reserved.
const STEP_BYTES: usize = 32 << 10;

/// Held while a short message is decompressed, and while a long one is (ENCODING-2).
static SHORT_LOCK: LazyLock<Arc<Mutex<()>>> = LazyLock::new(Arc::default);
static LONG_LOCK: LazyLock<Arc<Mutex<()>>> = LazyLock::new(Arc::default);

/// The encoding of those messages of a call that have the compression flag.
#[derive(Clone, Copy)]
pub(super) enum Encoding {
    Identity,
    Gzip,
    Unsupported,
}

impl Encoding {
    /// Reads the header `grpc-encoding`.
    pub(super) fn of(header: Option<&[u8]>) -> Self {
        match header {
            None | Some(b"" | b"identity") => Self::Identity,
            Some(b"gzip") => Self::Gzip,
            Some(_) => Self::Unsupported,
        }
    }

    /// Decompresses a message to at most `limit` bytes. Awaits `admit_long` only if a short message
    /// expands beyond [`MAX_ANONYMOUS_BYTES`]: the sender of a long one was checked already.
    ///
    /// # Errors
    /// Go's gRPC errors; that of `admit_long`; if there is no memory.
    pub(super) async fn decompress(
        self,
        memory: &CallMemory<'_>,
        purpose: Purpose,
        message: Bytes,
        limit: usize,
        admit_long: impl Future<Output = Result<(), Status>>,
    ) -> Result<Bytes, Status> {
        self.check_gzip()?;
        if message.len() <= MAX_ANONYMOUS_BYTES && limit > MAX_ANONYMOUS_BYTES {
            let short = gunzip(memory, purpose, message.clone(), MAX_ANONYMOUS_BYTES).await?;
            if let Some(short) = short {
                return Ok(short);
            }
            admit_long.await?;
        }
        gunzip(memory, purpose, message, limit).await?.ok_or_else(|| {
            Status::resource_exhausted(format!(
                "grpc: received message after decompression larger than max {limit}"
            ))
        })
    }

    fn check_gzip(self) -> Result<(), Status> {
        match self {
            Self::Gzip => Ok(()),
            Self::Identity => {
                Err(Status::internal("grpc: compressed flag set with identity or empty encoding"))
            }
            Self::Unsupported => Err(Status::unimplemented(
                "grpc: Decompressor is not installed for this grpc-encoding: use gzip",
            )),
        }
    }
}

/// Decompresses a message in its turn. `None` if the result would exceed `limit`.
async fn gunzip(
    memory: &CallMemory<'_>,
    purpose: Purpose,
    message: Bytes,
    limit: usize,
) -> Result<Option<Bytes>, Status> {
    let lock = if limit <= MAX_ANONYMOUS_BYTES { &SHORT_LOCK } else { &LONG_LOCK };
    let buffer = InputBuffer::new(memory.client(), purpose);
    let work = move || gunzip_into(buffer, &message, limit);
    let buffer = run_blocking_with_lock(Arc::clone(lock), work).await;
    let buffer = buffer.map_err(|error| undecompressible(&error))??;
    Ok(buffer.map(|mut buffer| buffer.take(memory, buffer.len())))
}

fn gunzip_into(
    mut buffer: InputBuffer,
    message: &[u8],
    limit: usize,
) -> Result<Option<InputBuffer>, Status> {
    let mut decoder = MultiGzDecoder::new(message);
    let mut step = vec![0; STEP_BYTES];
    loop {
        let len = decoder.read(&mut step).map_err(|error| undecompressible(&error))?;
        if len == 0 {
            return Ok(Some(buffer));
        }
        if buffer.len() + len > limit {
            return Ok(None);
        }
        buffer.push(&step[..len], limit).map_err(status::no_memory)?;
    }
}

fn undecompressible(error: &dyn std::error::Error) -> Status {
    Status::internal(format!("grpc: failed to read decompressed data: {error}"))
}
