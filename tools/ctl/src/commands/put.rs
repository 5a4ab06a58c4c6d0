use std::ffi::OsString;
use std::io::Read as _;

use bytes::Bytes;
use quorate_client::cli::failure::Failure;
use quorate_proto::etcdserverpb::{PutRequest, PutResponse};

use crate::arguments::{bytes, number, required};
use crate::context::Context;
use crate::print::Text;

/// Write a key.
///
/// If VALUE is omitted, it is read from standard input. If it starts with `-`, use `put KEY --
/// VALUE`.
#[derive(clap::Args)]
pub(crate) struct Put {
    /// Key and value.
    #[arg(value_name = "KEY [VALUE]")]
    words: Vec<OsString>,
    /// Print the previous value.
    #[arg(long)]
    prev_kv: bool,
    /// Lease ID to attach the key to, in hex.
    #[arg(long, default_value = "0")]
    lease: String,
    /// Keep the current value.
    #[arg(long)]
    ignore_value: bool,
    /// Keep the current lease.
    #[arg(long)]
    ignore_lease: bool,
}

impl Put {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let request = self.request(|| {
            let mut value = Vec::new();
            std::io::stdin().read_to_end(&mut value)?;
            Ok(value.into())
        })?;
        let response = context.client.write(request).await?;
        context.print.response(&response, |out| simple(out, &response))
    }

    /// `read` returns the value if it is not on the command line.
    pub(super) fn request(
        &self,
        read: impl FnOnce() -> Result<Bytes, Failure>,
    ) -> Result<PutRequest, Failure> {
        let lease = number(&self.lease, 16).map_err(|Failure { text, .. }| {
            Failure::arguments(format!("bad lease ID ({text}), expecting ID in Hex"))
        })?;
        let value = match &self.words[..] {
            [_] if self.ignore_value => Some(Bytes::new()),
            [_, ..] if self.ignore_value => {
                let text = "put command needs only 1 argument when 'ignore-value' is set";
                return Err(Failure::arguments(text));
            }
            [] => None,
            [_] => Some(read()?).filter(|value| !value.is_empty()),
            [_, value] => Some(bytes(value)),
            [_, _, _, ..] => {
                let text = "put takes one key and one value: put a value with spaces in quotes";
                return Err(Failure::arguments(text));
            }
        };
        let error = "put command needs 1 argument and input from stdin or 2 arguments";
        let value = required(value, error)?;
        Ok(PutRequest {
            key: bytes(&self.words[0]),
            value,
            lease,
            prev_kv: self.prev_kv,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
        })
    }
}

pub(super) fn simple(out: &mut Text, response: &PutResponse) {
    out.line("OK");
    response.prev_kv.iter().for_each(|pair| out.pair(pair));
}
